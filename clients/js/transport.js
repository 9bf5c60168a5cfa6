/** Requests to one server: their URLs, time limits and repeats, and what their answers mean. It knows no operation. */

import { backoffMs, deadline, sleep } from "./backoff.js";
import { ConditionFailed, KvError } from "./errors.js";

export const BASE = "/kv-store/v1/";
const PROBLEM = "urn:kvstore:problem:";
/** After these statuses the same request may succeed a little later. */
const RETRYABLE = [429, 502, 503, 504];
/** Error codes of Node.js and Bun: of a connection that was never made, and of TLS handshakes that fail each time. */
const UNSENT = /ECONNREFUSED|ConnectionRefused|ENOTFOUND|EAI_|CONNECT_TIMEOUT/;
const UNTRUSTED = /CERT|UNABLE_TO_VERIFY|INVALID_CA|INVALID_PURPOSE|WRONG_VERSION_NUMBER|PACKET_LENGTH/;
const LOOPBACK = /^https?:\/\/(([^/]+\.)?localhost|127(\.\d+){3}|0\.0\.0\.0|\[::1\])[:/]/;

export class Transport {
  #url;
  #base;

  constructor(url, { token, timeoutMs = 30_000, retries = Infinity, fetch, asBytes }) {
    Object.assign(this, { token, timeoutMs, retries, fetch, asBytes });
    this.#url = url;
    // A relative URL waits for the first call: a page's modules may be run on a server first.
    if (!/^[./]/.test(url) || globalThis.location) this.#base = baseOf(url);
  }

  get base() {
    return (this.#base ??= baseOf(this.#url));
  }

  /**
   * The answer to a request, or null where the problem is its `absent`. Transient errors are retried until the time is up; a write has
   * an idempotency key, so that a retry gets the first answer. One that `isUnsafe` is retried only where it was not applied.
   */
  async send(method, path, request, { signal, timeoutMs = this.timeoutMs, retries = this.retries } = {}) {
    const url = this.base + BASE + withQuery(path, request.query);
    const isWrite = request.isWrite ?? method !== "GET";
    const init = { method, headers: this.#headers(request, isWrite), body: request.body, redirect: "manual", ...serverInit(url) };
    // Throws for a bad token or media type, which fetch would report like a lost connection.
    new Headers(init.headers);
    const end = performance.now() + timeoutMs;
    const limit = deadline(signal, timeoutMs);
    let isUnknown = false;
    try {
      for (let attempt = 0, failures = 0; ; attempt++) {
        const { answer, error } = await exchange(this.fetch ?? fetch, url, { ...init, signal: limit.signal }, request.absent);
        if (!error) return answer;
        signal?.throwIfAborted();
        // That the last attempt was not applied says nothing of an earlier one.
        isUnknown ||= error.outcome === "unknown";
        error.outcome = isWrite ? (isUnknown ? "unknown" : "not_applied") : undefined;
        const pause = backoffMs(attempt, error);
        if (error.status !== 429) failures++;
        const isOver = !retries || failures > retries || performance.now() + pause >= end;
        if (isOver || !error.isRetryable || (isUnknown && request.isUnsafe)) throw error;
        await sleep(pause, signal);
      }
    } finally {
      limit.clear();
    }
  }

  #headers({ headers, body, type = "application/json" }, isWrite) {
    return defined({
      Accept: "application/json",
      "Content-Type": body === undefined ? undefined : type,
      Authorization: this.token && `Bearer ${this.token}`,
      "Idempotency-Key": isWrite ? randomId() : undefined,
      ...headers,
    });
  }
}

let directAgent;

/** What fetch needs on a server. Pages go without `no-store`: their tabs share a waiting request through the cache. */
function serverInit(url) {
  if (!globalThis.process?.versions?.node && !globalThis.EdgeRuntime) return {};
  // Next.js would keep the answer of the build. Older Cloudflare Workers refuse the option.
  const init = "cache" in (globalThis.Request?.prototype ?? {}) ? { cache: "no-store" } : {};
  // With NODE_USE_ENV_PROXY, Node.js sends loopback requests to the proxy too.
  const Agent = globalThis[Symbol.for("undici.globalDispatcher.1")]?.constructor;
  if (/EnvHttpProxyAgent/.test(Agent?.name) && LOOPBACK.test(url)) init.dispatcher = directAgent ??= new Agent({ noProxy: "*" });
  return init;
}

/** One attempt: `{ answer }` or `{ error }`. */
async function exchange(fetch, url, init, absent) {
  let response, text;
  try {
    response = await fetch(url, init);
    text = await response.text();
  } catch (cause) {
    // By such an error Next.js learns that a page is dynamic.
    if (cause?.digest) throw cause;
    return { error: unanswered(url, cause, init.signal.aborted) };
  }
  if (response.status === 204) return { answer: {} };
  const said = parsed(text);
  if (response.ok && said) return { answer: said };
  const error = refused(url, response, said);
  return error.code === absent ? { answer: null } : { error };
}

function unanswered(url, cause, isLate) {
  const system = cause?.cause ?? cause ?? {};
  const isUntrusted = UNTRUSTED.test(system.code);
  const reason = isLate ? "the request timed out" : system.message || system.code;
  const advice = isUntrusted ? "; check the URL, and specify a private CA certificate in NODE_EXTRA_CA_CERTS" : "";
  const outcome = isUntrusted || UNSENT.test(system.code) || system.syscall === "connect" ? "not_applied" : "unknown";
  const members = { code: isLate ? "timeout" : "unreachable", outcome, isRetryable: !isUntrusted, cause };
  return new KvError(`no response from ${url}: ${reason}${advice}`, members);
}

function refused(url, response, said) {
  const { status } = response;
  const isProblem = typeof said?.type === "string" && said.type.startsWith(PROBLEM);
  const members = {
    status,
    code: isProblem ? said.type.slice(PROBLEM.length) : "bad-answer",
    detail: isProblem ? said.detail : `${url} returned HTTP ${status || "redirect"}, but not a kvstore response; check the URL`,
    outcome: said?.outcome ?? (status >= 500 || response.ok ? "unknown" : "not_applied"),
    isRetryable: RETRYABLE.includes(status),
    retryAfter: retryAfter(response.headers),
    reason: said?.reason,
    errors: isProblem ? said.errors : undefined,
    requestId: said?.request_id,
  };
  return new (isProblem && status === 412 ? ConditionFailed : KvError)(members.detail + listed(members), members);
}

/** Seconds. A date is compared with the server's own clock. */
function retryAfter(headers) {
  const text = headers.get("Retry-After");
  const seconds = isNaN(text) ? (Date.parse(text) - (Date.parse(headers.get("Date")) || Date.now())) / 1000 : Number(text);
  return seconds > 0 ? seconds : 0;
}

/** The faults that the detail does not tell itself. */
function listed({ detail, errors = [] }) {
  const others = errors.filter((error) => !detail.includes(error.detail));
  return others.map(({ pointer, detail }) => `\n  ${pointer || "/"}: ${detail}`).join("");
}

function parsed(text) {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}

export function baseOf(text, source = "") {
  let url;
  try {
    url = new URL(text, globalThis.location?.href);
  } catch {
    url = {};
  }
  if (!/^https?:$/.test(url.protocol) || url.username || url.search || url.hash) {
    throw new TypeError(`${source}${JSON.stringify(text)} is not a valid server URL; use the format http://host:port`);
  }
  return url.href.replace(/\/+$/, "").replace(/\/kv-store\/v1$/, "");
}

export function withQuery(path, query) {
  const text = new URLSearchParams(defined(query ?? {})).toString();
  return path + (text && (path.includes("?") ? "&" : "?") + text);
}

const defined = (members) => Object.fromEntries(Object.entries(members).filter(([, value]) => value !== undefined));

/** `crypto.randomUUID` is missing on pages without TLS, and `crypto` in Node.js 18. */
export function randomId() {
  const bytes = new Uint8Array(16).map(() => Math.random() * 256);
  globalThis.crypto?.getRandomValues(bytes);
  return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
}
