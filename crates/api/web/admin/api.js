// The data browser's calls of the API: one function for each. It knows no element of the page.

import { elements, members } from "./json.js";
import { rejectInvalidJson } from "./media-types.js";
import { isShortened, withRedisName } from "./redis/long-names.js";
import { Shared } from "./shared.js";

/** Relative to the page, which a proxy may serve under another path. */
const V1 = new URL("../v1/", location.href.split("#")[0]).href;
/** The URL that clients take. */
export const SERVER = new URL("../../", V1).href.slice(0, -1);
const KV = `${V1}kv/`;
const TOKEN = "kvstore-token";
const PREVIEW_BYTES = 200;
/** Keys that are read at once; few, since each value may be large. */
const READ_KEYS = 100;
/** The pauses before a write whose outcome is unknown is sent again. */
const RETRY_MS = [200, 1000, 2000];
/** A response counts as lost after this time, plus the time that the request's body takes on a very slow connection. */
const WRITE_MS = 30_000;
const SLOW_BYTES_PER_MS = 10;

/** Whether the server answers. */
export const reachable = new Shared(true);

/** An error of the server. */
export class Refused extends Error {
  constructor(status, problem) {
    super(problem.detail ?? `The server responded with status ${status}.`);
    this.status = status;
    // A proxy's error page says nothing about what the server did.
    this.mayBeApplied = status >= 500 && (!problem.type || status === 504 || problem.outcome === "unknown");
  }
}

/** A write may or may not have been applied. If it has an idempotency key, `repeat` safely sends it again. */
export class OutcomeUnknown extends Error {
  constructor(repeat) {
    super("The server did not confirm the change, so it may or may not have been applied.");
    this.repeat = repeat;
  }
}

/** Nothing answered. */
export class Unreachable extends Error {
  constructor() {
    super("Can't reach the server.");
  }
}

/** Asks for a token, and resolves when the tab has a valid one; set by the page. */
export const login = { ask: async () => {} };
let asked = null;

/** Uses a token for all further calls of this tab. */
export const keepToken = (token) => sessionStorage.setItem(TOKEN, token);

/** Forgets the token, and all that was read with it. */
export function logOut() {
  sessionStorage.removeItem(TOKEN);
  startOver();
}

/** Forgets all that was read. */
export function startOver() {
  history.replaceState(history.state, "", "#");
  location.reload();
}

async function send(path, options) {
  let answer;
  try {
    answer = await fetch(path, { ...options, cache: "no-store" });
  } catch (error) {
    if (error.name === "AbortError") throw error;
  }
  // A proxy speaks for a server that is away, and in no form that the server has.
  const isProxy = [502, 504].includes(answer?.status) && !answer.headers.get("Content-Type")?.includes("problem+json");
  reachable.set(answer !== undefined && !isProxy);
  if (!reachable.value) throw new Unreachable();
  return answer;
}

/** Sends a request with a token, and repeats it while the token's rate limit rejects it. */
async function sendAs(token, path, options = {}) {
  for (;;) {
    const answer = await send(path, { ...options, headers: { ...options.headers, ...(token && { Authorization: `Bearer ${token}` }) } });
    if (answer.status !== 429) return answer;
    await new Promise((over) => { setTimeout(over, 1000 * (Number(answer.headers.get("Retry-After")) || 1)); });
  }
}

async function successful(answer) {
  if (!answer.ok) throw new Refused(answer.status, await answer.json().catch(() => ({})));
  return answer;
}

/** A call, with the token of this tab. Where it is wrong or missing it is asked for, once for all calls that wait. */
async function call(path, options) {
  for (;;) {
    const token = sessionStorage.getItem(TOKEN);
    const answer = await sendAs(token, path, options);
    if (answer.status !== 401) return successful(answer);

    if (token === sessionStorage.getItem(TOKEN)) asked ??= login.ask(token !== null).finally(() => { asked = null; });
    await asked;
  }
}

/** Sends a write once, and returns the text of the response. */
async function writeOnce(path, options) {
  try {
    return await (await call(path, options)).text();
  } catch (error) {
    throw error instanceof Refused && !error.mayBeApplied ? error : new OutcomeUnknown();
  }
}

/** Sends a write with an idempotency key, and repeats it while its outcome is unknown. Returns the parsed response. */
function writeWithRetries(path, options) {
  const headers = { "Idempotency-Key": crypto.getRandomValues(new Uint32Array(4)).join("-"), ...options.headers };
  const timeout = WRITE_MS + Math.ceil((options.body?.size ?? options.body?.length ?? 0) / SLOW_BYTES_PER_MS);
  let isInDoubt = false;
  const repeat = async () => {
    for (const pause of [0, ...RETRY_MS]) {
      if (pause) await new Promise((over) => { setTimeout(over, pause); });
      try {
        return JSON.parse(await writeOnce(path, { ...options, headers, signal: AbortSignal.timeout(timeout) }) || "null");
      } catch (error) {
        // These statuses describe only the retry, so an earlier attempt may still have been applied.
        const isAboutRetry = isInDoubt && (error.status >= 500 || [403, 408].includes(error.status));
        if (error instanceof Refused && !isAboutRetry) throw error;
        isInDoubt = true;
      }
    }
    throw new OutcomeUnknown(repeat);
  };
  return repeat();
}

const query = (parameters) => new URLSearchParams(Object.entries(parameters).filter(([, value]) => value !== "" && value != null));
const json = async (parameters, options) => (await call(`${KV}?${query(parameters)}`, options)).json();

/** A page of keys, without values. With a delimiter, keys that go on behind it are left to their folder. */
export const keys = (range, signal) => json({ limit: 200, ...range, keys_only: true }, { signal });
/** The same with the size and the beginning of each value. */
export const previews = (range, signal) => json({ limit: 200, ...range, preview: PREVIEW_BYTES }, { signal });
/** A page of folders. */
export const folders = (range, signal) => json({ ...range, folders_only: true }, { signal });

/** Counts a page of the keys below a prefix. */
const countPage = (prefix, cursor) => json({ prefix, cursor, count_only: true });

/** Sums the keys and bytes of a page of keys. `range` can have a `prefix`, a `delimiter` and a `cursor`. */
export const usagePage = async (range, signal) => (await call(`${V1}usage/?${query(range)}`, { signal })).json();

/** Counts all keys below a prefix. */
export async function count(prefix) {
  let total = 0;
  for (let cursor = ""; cursor != null;) {
    const page = await countPage(prefix, cursor);
    total += page.count;
    cursor = page.next_cursor;
  }
  return total;
}

/** Deletes the keys below a prefix, or all; tells how many are gone. */
export async function deleteRange(prefix, tell) {
  let total = 0;
  for (let cursor = ""; cursor != null;) {
    // The least key is U+0001: it stands for "from the beginning".
    const range = prefix ? { prefix } : { start: "\u0001" };
    const part = JSON.parse(await writeOnce(`${KV}?${query({ ...range, cursor })}`, { method: "DELETE" }));
    total += part.deleted;
    tell(total);
    cursor = part.next_cursor;
  }
  return total;
}

/** What is known of an entry without its value; null where the key is absent. A hash with field TTLs has the media type of a collection. */
export const head = async (key, signal) => (await keys({ start: key, end: key, field_ttls: true }, signal)).results[0] ?? null;

/** The value's bytes and the revision that they are of. More than `most` are not read: `bytes` is null then. */
export async function read(key, { most = Infinity, signal } = {}) {
  const stop = new AbortController();
  signal?.addEventListener("abort", () => stop.abort());
  const answer = await call(`${KV}?${query({ key, raw: true })}`, { signal: stop.signal });
  const length = Number(answer.headers.get("Content-Length"));
  // Not from the ETag, which a proxy that compresses changes or removes.
  const revision = Number(answer.headers.get("KV-Revision"));
  const type = answer.headers.get("Content-Type");
  if (length > most) {
    stop.abort();
    return { length, revision, type, bytes: null };
  }
  const bytes = new Uint8Array(await answer.arrayBuffer());
  return { length: bytes.length, revision, type, bytes };
}

/** A page of a collection's elements. `range` has a `limit`, and a `cursor` after the first page. */
export const elementsPage = async (key, range, signal) => (await call(`${V1}elements/?${query({ key, ...range, field_ttls: true })}`, { signal })).json();

/** The size of a value, and its first bytes. */
export async function beginning(key, signal) {
  const answer = await call(`${KV}?${query({ key, raw: true })}`, { headers: { Range: `bytes=0-${PREVIEW_BYTES - 1}` }, signal }).catch((error) => {
    // An empty value has no first byte.
    if (error.status === 416) return null;
    throw error;
  });
  if (!answer) return { length: 0, bytes: new Uint8Array() };
  const length = Number(answer.headers.get("Content-Range")?.split("/")[1] ?? answer.headers.get("Content-Length"));
  const reader = answer.body.getReader();
  const { value } = await reader.read();
  reader.cancel();
  return { length, bytes: (value ?? new Uint8Array()).subarray(0, PREVIEW_BYTES) };
}

/** Stores a value where the key has this revision still; 0 is for a key that must be absent. */
export async function write(key, body, { type, ttl, revision }) {
  // The browser would send U+FFFD in place of a lone surrogate.
  if (!key.isWellFormed() || body.isWellFormed?.() === false) {
    throw new Error("The text contains half of a Unicode surrogate pair, which can't be stored. Remove that character.");
  }
  if (/[^ -~]/u.test(type ?? "")) throw new Error("A media type can contain only ASCII characters. Use a type such as text/plain.");
  await rejectInvalidJson(body, type);
  const headers = { "Content-Type": type || "application/octet-stream", Prefer: "return=minimal" };
  headers[revision ? "If-Match" : "If-None-Match"] = revision ? `"${revision}"` : "*";
  return writeWithRetries(`${KV}?${query({ key, raw: true, ttl })}`, { method: "PUT", headers, body });
}

const JSON_TYPE = { "Content-Type": "application/json", Prefer: "return=minimal" };

/** Sets after how many seconds an entry expires; null is for never. */
export const expire = (key, ttl) => writeWithRetries(`${KV}?${query({ key })}`, { method: "PATCH", headers: JSON_TYPE, body: JSON.stringify({ ttl }) });

export const remove = (key, revision) => writeWithRetries(`${KV}?${query({ key })}`, { method: "DELETE", headers: { "If-Match": `"${revision}"` } });

/** Stores and deletes, all or nothing; each item is a JSON text. */
export const batch = (items) => writeWithRetries(`${KV}batch/`, { method: "POST", headers: { ...JSON_TYPE, "KV-Import": "file" }, body: `{"items":[${items.join()}]}` });

/** Adds elements to a collection. `body` is a JSON text. */
export const appendElements = (key, body) => writeWithRetries(`${V1}elements/?${query({ key })}`, { method: "POST", headers: JSON_TYPE, body });

/** The stream of lines that has a range from one snapshot. `range` can have a `prefix`, a `start` and an `end`. */
export const exportBody = async (range) => (await call(`${V1}export/?${query(range)}`)).body;

/** The whole entries below a prefix, each as JSON text: its numbers have all their digits. */
export async function* entriesBelow(prefix) {
  for (let cursor = ""; cursor !== null;) {
    const page = members(await (await call(`${KV}?${query({ prefix, cursor, limit: 1000, redis_names: true, field_ttls: true })}`)).text());
    const names = JSON.parse(page.get("redis_names") ?? "{}");
    yield* elements(page.get("results")).map((entry) => withRedisName(entry, names));
    cursor = JSON.parse(page.get("next_cursor") ?? "null");
  }
}

/**
 * Returns one entry as JSON text, or null if the key is absent. The value of a hash with field TTLs is its head.
 * @param {string} key
 * @param {AbortSignal} [signal]
 * @returns {Promise<string | null>}
 */
export async function listedEntry(key, signal) {
  const page = members(await (await call(`${KV}?${query({ start: key, end: key, field_ttls: true })}`, { signal })).text());
  return elements(page.get("results"))[0] ?? null;
}

/**
 * Reads an entry again if it may be a hash with field TTLs, which a read by key shows as a JSON object of strings.
 * @param {string} entry
 * @returns {Promise<string | null>}
 */
async function withFieldTtls(entry) {
  const { key, value, revision, content_type: type } = JSON.parse(entry);
  const mayBeHash = value instanceof Object && !Array.isArray(value) && Object.values(value).every((text) => typeof text === "string");
  if (!mayBeHash) return entry;

  const about = await head(key);
  return about?.revision === revision && about.content_type === type ? entry : listedEntry(key);
}

/** The same as `entriesBelow`, of those keys that exist. */
export async function* entriesOf(names) {
  for (let from = 0; from < names.length; from += READ_KEYS) {
    const body = JSON.stringify({ keys: names.slice(from, from + READ_KEYS) });
    const found = members(await (await call(`${V1}read/`, { method: "POST", headers: JSON_TYPE, body })).text());
    const redisNames = {};
    for (const key of names.slice(from, from + READ_KEYS).filter(isShortened)) {
      const page = await (await call(`${KV}?${query({ start: key, end: key, keys_only: true, redis_names: true, field_ttls: false })}`)).json();
      Object.assign(redisNames, page.redis_names);
    }
    const entries = await Promise.all(elements(found.get("results")).filter((entry) => entry !== "null").map(withFieldTtls));
    yield* entries.filter((entry) => entry !== null).map((entry) => withRedisName(entry, redisNames));
  }
}

/** Short enough for the seventh window beside each other: browsers have six connections for a server, and each waits on one. */
const WAIT_SECONDS = 10;

/** The next changes of keys below a prefix, without values. Without a cursor there are none, and the answer has that of now. */
export const changes = async (prefix, cursor, signal) =>
  (await call(`${V1}changes/?${query({ prefix, cursor, wait: cursor && WAIT_SECONDS, keys_only: true })}`, { signal })).json();

/** Runs Redis commands. Strings in the results are in base64, and integers that a number cannot represent are BigInts. */
export async function redisPipeline(commands) {
  const headers = { ...JSON_TYPE, "Upstash-Encoding": "base64" };
  const text = await writeOnce(`${V1}redis/pipeline/`, { method: "POST", headers, body: JSON.stringify(commands) });
  return JSON.parse(text, (_, value, context) => (Number.isInteger(value) && !Number.isSafeInteger(value) && context ? BigInt(context.source) : value));
}

export const metrics = async (signal) => (await call(`${SERVER}/metrics`, { signal })).text();
export const slowLog = async (signal) => (await call(`${V1}slowlog/`, { signal })).json();
export const health = async () => (await send(`${V1}health/`, {})).json();
/** The nodes of the cluster; the one that answers comes first. */
export const nodes = async () => (await (await call(`${V1}cluster/members/`)).json()).members;

export const access = async () => (await call(`${V1}access/`)).json();

/** Returns the rights of a token that the tab does not use yet, or null if that token is not valid. */
export async function accessOf(token) {
  const answer = await sendAs(token, `${V1}access/`);
  return answer.status === 401 ? null : (await successful(answer)).json();
}

export const tokens = async () => (await (await call(`${V1}tokens/`)).json()).tokens;
/** Makes a token; the answer alone has what its bearer sends. */
export const createToken = async (token) =>
  JSON.parse(await writeOnce(`${V1}tokens/`, { method: "POST", headers: JSON_TYPE, body: JSON.stringify(token) }));
export const revokeToken = (name) => writeOnce(`${V1}tokens/${name}/`, { method: "DELETE" });
