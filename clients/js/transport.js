/** Requests to one server: their URLs, time limits and repeats, and what their answers mean. It knows no operation. */

import { onAbort } from "./abort.js";
import { backoffMs, sleep, startTimer } from "./backoff.js";
import { ConditionFailed, KvError } from "./errors.js";
import { parseJson } from "./numbers.js";
import { URGENT } from "./options.js";
import { REQUESTS_MAX, Slots } from "./slots.js";

export const BASE = "/kv-store/v1/";
const PROBLEM = "urn:kvstore:problem:";
/** After these statuses the same request may succeed a little later. */
const RETRYABLE = [429, 502, 503, 504];
/** Error codes of Node.js and Bun: of a connection that was never made, and of TLS handshakes that fail each time. */
const UNSENT = /ECONNREFUSED|ConnectionRefused|ENOTFOUND|EAI_|CONNECT_TIMEOUT/;
const UNTRUSTED = /CERT|UNABLE_TO_VERIFY|INVALID_CA|INVALID_PURPOSE|WRONG_VERSION_NUMBER|PACKET_LENGTH/;
const LOOPBACK = /^https?:\/\/(([^/]+\.)?localhost|127(\.\d+){3}|0\.0\.0\.0|\[::1\])[:/]/;
/** An urgent request divides its time among this many attempts, unless they would be too short to cross a slow network. */
const URGENT_ATTEMPTS = 3;
const URGENT_ATTEMPT_MS_MIN = 500;
/** A call with a longer body would hold up the others in a shared request. */
const SHARED_BODY_CHARS_MAX = 8 << 10;

export class Transport {
  #url;
  #base;
  #connect;
  #start;
  #slots = new Slots();
  /** @type {import("./send-order.js").SendOrder | undefined} This is set unless combining is off. */
  #order;
  /** @type {import("./combined-calls.js").CombinedCalls | undefined} */
  #calls;
  /** Once kvstore has responded, another program's error page means an outage instead of a wrong URL. */
  #isReached = false;
  #hasWarned = false;

  constructor(url, { token, timeoutMs = 30_000, retries = Infinity, fetch, asBytes }, { connect, order, CombinedCalls }) {
    Object.assign(this, { token, timeoutMs, retries, fetch, asBytes });
    this.#url = url;
    this.#connect = connect;
    this.#order = order;
    if (order && CombinedCalls) this.#calls = new CombinedCalls((body, signal, ms) => this.#sendList(body, signal, ms));
    // A relative URL waits for the first call: a page's modules may be run on a server first.
    if (!/^[./]/.test(url) || globalThis.location) this.#base = baseOf(url);
  }

  get base() {
    return (this.#base ??= baseOf(this.#url));
  }

  /** @returns {boolean} Whether no request is running, apart from watches and urgent requests. */
  get isIdle() {
    return this.#slots.areAllFree;
  }

  /**
   * The answer to a request, or null where the problem is its `absent`. Transient errors are retried until the time is up; a write has
   * an idempotency key, so that a retry gets the first answer. If the route's `idempotency` is "ignored" or "refused", the write is retried
   * only if it was not applied. A request with `mayShare` writes one key and gets a short response, so it may join a list of calls.
   */
  async send(method, path, request, { signal, timeoutMs = this.timeoutMs, retries = this.retries, [URGENT]: isUrgent } = {}) {
    const url = this.base + BASE + withQuery(path, request.query);
    const isWrite = request.isWrite ?? method !== "GET";
    const init = { method, headers: this.#headers(request, isWrite), body: request.body };
    const isSmall = request.mayShare && (request.body?.length ?? 0) <= SHARED_BODY_CHARS_MAX;
    // Only calls with the same timeout share a list, so that a short timeout does not hurry other calls.
    const kind = this.#calls?.isAvailable && !isUrgent && isSmall ? `${timeoutMs}` : undefined;
    const end = performance.now() + timeoutMs;
    const shareMs = isUrgent ? Math.max(timeoutMs / URGENT_ATTEMPTS, URGENT_ATTEMPT_MS_MIN) : Infinity;
    const bypassesPool = isUrgent || request.isLongPoll;
    let isUnknown = false;
    for (let attempt = 0, failures = 0; ; attempt++) {
      signal?.throwIfAborted();
      // If one connection has died silently, the idle ones probably have too. The server may also have moved.
      const connection = isUrgent ? { needsNewConnection: attempt > 0, reusesAddress: attempt % 2 === 0 } : {};
      const limits = { signal, ms: Math.min(end - performance.now(), shareMs), bypassesPool, isUrgent, connection, kind: attempt ? undefined : kind };
      const { response, failure, isRepeated } = await this.#attempt(url, init, limits);
      const { answer, error } = failure ? { error: failure } : this.#read(url, method, response, request.expects);
      if (!error) return answer;
      if (error.code === request.absent) return null;
      signal?.throwIfAborted();
      // That the last attempt was not applied says nothing of an earlier one.
      isUnknown ||= isRepeated || error.outcome === "unknown";
      error.outcome = isWrite ? (isUnknown ? "unknown" : "not_applied") : undefined;
      const pause = backoffMs(attempt, error, shareMs / URGENT_ATTEMPTS);
      if (error.status !== 429) failures++;
      const isOver = !retries || failures > retries || performance.now() + pause >= end;
      if (isOver || !error.isRetryable || (isUnknown && request.idempotency)) throw error;
      if (!error.status) this.#warnIfUnreached(error);
      await sleep(pause, signal);
    }
  }

  /**
   * Sends a list of calls once. Each of them has had its turn and holds a slot. A 429 for the whole list is returned as `rejection`.
   * @type {(body: string, signal: import("./abort.js").Cancellation, ms: number) => Promise<unknown>}
   */
  async #sendList(body, signal, ms) {
    const url = `${this.base}${BASE}calls/`;
    const init = { method: "POST", headers: this.#headers({ body }, false), body };
    const { response, failure } = await this.#attempt(url, init, { signal, ms, bypassesPool: true, connection: {}, isList: true });
    if (response?.status === 429) return { rejection: response };

    const { answer, error } = failure ? { error: failure } : this.#read(url, "POST", response, "responses");
    if (error) throw error;
    return answer;
  }

  /** @type {(kind?: string) => boolean} */
  #waitsForTurn(kind) {
    return kind !== undefined || Boolean(this.#order?.isBusy);
  }

  /** @type {(error: KvError) => void} */
  #warnIfUnreached(error) {
    if (this.#isReached || this.#hasWarned) return;
    this.#hasWarned = true;
    console.warn(`kvstore: ${error.message}; retrying. Check that the server is running at ${this.base}`);
  }

  /**
   * Waits for its turn and for a slot, and sends the request once. With a `kind`, it may share a request with other attempts of that kind.
   * @param {string} url
   * @param {import("./node-http.js").Init} init
   * @param {{ signal?: AbortSignal, ms: number, bypassesPool?: boolean, isUrgent?: boolean, connection: object, kind?: string, isList?: boolean }} limits
   * @returns {Promise<{ response?: import("./node-http.js").Received, failure?: KvError, isRepeated?: boolean }>}
   */
  async #attempt(url, init, { signal, ms, bypassesPool, isUrgent, connection, kind, isList }) {
    this.#start ??= this.#connect?.(this.base);
    let started, turn, timer;
    let isLate = false;
    const stop = () => {
      isLate = true;
      if (started) started.cancel();
      else if (turn) this.#slots.release(turn);
    };
    const unlisten = onAbort(signal, stop);

    try {
      if (!isList && this.#waitsForTurn(kind)) await this.#order.turn(isUrgent);
      if (isLate) return { failure: unsent(url) };

      timer = startTimer(ms, stop);
      if (!bypassesPool) turn = this.#slots.acquire(performance.now() + ms);
      if (turn?.ready) {
        await turn.ready;
        // Each response frees its slots in a separate callback, so the calls that get them must meet again.
        if (this.#waitsForTurn(kind)) await this.#order.turn();
        if (isLate || performance.now() >= turn.end) return { failure: unsent(url) };
      }
      // Earlier calls that share a request leave in the next microtask.
      if (!kind && !isList && this.#calls?.closeGroups()) await undefined;

      const startAlone = () => this.#start?.(url, init, connection) ?? startFetch(this.fetch ?? fetch, url, init);
      started = kind ? this.#calls.start(kind, { path: url.slice(this.base.length), init, end: turn.end, startAlone }) : startAlone();
      return { response: await started.response, isRepeated: started.isRepeated };
    } catch (cause) {
      // By such an error Next.js learns that a page is dynamic.
      if (cause?.digest) throw cause;
      return { failure: unanswered(url, cause, isLate), isRepeated: started?.isRepeated };
    } finally {
      clearTimeout(timer);
      unlisten?.();
      if (turn) this.#slots.release(turn);
    }
  }

  /**
   * `expects` is a field that tells the server's response, or its first item, from a proxy's own JSON.
   * @type {(url: string, method: string, response: import("./node-http.js").Received, expects?: string) => { answer?: unknown, error?: KvError }}
   */
  #read(url, method, response, expects = "key") {
    const said = response.status === 204 ? {} : (response.json ?? parsed(response.text));
    const isExpected = response.status === 204 ? method === "DELETE" : expects in Object(said?.[0] ?? said);
    const error = isSuccess(response.status) && isExpected ? undefined : refused(url, response, said, this.#isReached);
    this.#isReached ||= error?.code !== "bad-answer";
    return { answer: said, error };
  }

  #headers({ headers, body, type, idempotency }, isWrite) {
    const all = { Accept: "application/json", ...headers };
    if (body !== undefined) all["Content-Type"] = type === undefined ? "application/json" : headerOf("content type", type);
    if (this.token) all.Authorization = `Bearer ${headerOf("token", this.token)}`;
    if (isWrite && idempotency !== "refused") all["Idempotency-Key"] = randomId();
    return all;
  }
}

/**
 * Throws for a bad token or media type, which fetch would report like a lost connection.
 * @type {(what: string, value: unknown) => string}
 */
function headerOf(what, value) {
  const text = String(value).trim();
  if (/[^\t -~\x80-\xff]/.test(text)) throw new TypeError(`the ${what} contains a character that is not allowed in an HTTP header`);
  return text;
}

let directAgent;

/** What fetch needs on a server. Pages go without `no-store`: their tabs share a waiting request through the cache. */
function serverInit(url) {
  if (!globalThis.process?.versions?.node && !globalThis.EdgeRuntime) return {};
  // Next.js would keep the answer of the build. Older Cloudflare Workers refuse the option.
  const init = "cache" in (globalThis.Request?.prototype ?? {}) ? { cache: "no-store" } : {};
  // With NODE_USE_ENV_PROXY, Node.js sends loopback requests to the proxy too.
  const Agent = globalThis[Symbol.for("undici.globalDispatcher.2")]?.constructor;
  if (/EnvHttpProxyAgent/.test(Agent?.name) && LOOPBACK.test(url)) init.dispatcher = directAgent ??= new Agent({ noProxy: "*" });
  return init;
}

/** @type {(fetch: Function, url: string, init: object) => import("./node-http.js").Started} */
function startFetch(fetch, url, init) {
  const controller = new AbortController();
  const receive = async () => {
    const response = await fetch(url, { ...init, redirect: "manual", ...serverInit(url), signal: controller.signal });
    return { status: response.status ?? (response.ok ? 200 : 0), headers: response.headers, text: await response.text() };
  };
  return { response: receive(), cancel: () => controller.abort() };
}

/** @type {(status: number) => boolean} */
const isSuccess = (status) => status >= 200 && status < 300;

/** @type {(url: string) => KvError} */
function unsent(url) {
  const reason = `the request timed out before it was sent (all ${REQUESTS_MAX} connections of this client were busy)`;
  return new KvError(`no response from ${url}: ${reason}`, { code: "timeout", outcome: "not_applied", isRetryable: true });
}

function unanswered(url, cause, isLate) {
  const system = cause?.cause ?? cause ?? {};
  const isUntrusted = UNTRUSTED.test(system.code) || (system.code === "EPROTO" && /wrong version number|packet length/.test(system.message));
  const reason = isLate ? "the request timed out" : system.message || system.code;
  const advice = isUntrusted ? "; check the URL, and specify a private CA certificate in NODE_EXTRA_CA_CERTS" : "";
  const outcome = isUntrusted || UNSENT.test(system.code) || system.syscall === "connect" ? "not_applied" : "unknown";
  const members = { code: isLate ? "timeout" : "unreachable", outcome, isRetryable: !isUntrusted, cause };
  return new KvError(`no response from ${url}: ${reason}${advice}`, members);
}

function refused(url, response, said, isReached) {
  const { status } = response;
  const isProblem = typeof said?.type === "string" && said.type.startsWith(PROBLEM);
  const isRefusal = status < 500 && !isSuccess(status);
  const isOutage = isReached && !isProblem && (!isRefusal || status === 404 || status === 408);
  const advice = isOutage ? "a proxy may be unable to reach the server" : "check the URL";
  const members = {
    status,
    code: isProblem ? said.type.slice(PROBLEM.length) : "bad-answer",
    detail: isProblem ? said.detail : `${url} returned HTTP ${status || "redirect"}, but not a kvstore response; ${advice}`,
    outcome: said?.outcome === "not_applied" || (isRefusal && !isOutage) ? "not_applied" : "unknown",
    isRetryable: isOutage || RETRYABLE.includes(status),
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
    return parseJson(text);
  } catch (error) {
    if (error.name !== "SyntaxError") throw error;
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
  if (!/^https?:$/.test(url.protocol) || url.username || url.password || url.search || url.hash) {
    throw new TypeError(`${source}${JSON.stringify(text)} is not a valid server URL; use the format http://host:port`);
  }
  return url.href.replace(/\/+$/, "").replace(/\/kv-store\/v1$/, "");
}

export function withQuery(path, query) {
  if (!query) return path;
  const text = new URLSearchParams(defined(query)).toString();
  return path + (text && (path.includes("?") ? "&" : "?") + text);
}

const defined = (members) => Object.fromEntries(Object.entries(members).filter(([, value]) => value !== undefined));

/** `crypto.randomUUID` is missing on pages without TLS. */
export function randomId() {
  if (crypto.randomUUID) return crypto.randomUUID().replace(/-/g, "");
  const bytes = crypto.getRandomValues(new Uint8Array(16));
  return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
}
