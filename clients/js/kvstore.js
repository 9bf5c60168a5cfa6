/** The JavaScript client of kvstore, for browsers and Node.js 26 and later. README.md lists its calls. */

import { CombinedGets } from "./combined-gets.js";
import { ConditionFailed, KvError, LeaseLost } from "./errors.js";
import { cached, lease } from "./lease.js";
import { Limiter } from "./limiter.js";
import { CALL, NO_READ, callOptions, check, checkCount, checkKey, checkRevision, checkWhole, nameOf } from "./options.js";
import { Queue } from "./queue.js";
import { SendOrder } from "./send-order.js";
import { BASE, Transport, baseOf, withQuery } from "./transport.js";
import { Entry, UNTYPED, bytesOf, checkHasValue, entryOf, mediaTypeForBytes, optionalTtl, replyOf, toJson, wireArgument, wireCondition, wireItem, wireTtl, wireValue } from "./values.js";
import { live, watch } from "./watch.js";

export { ConditionFailed, Entry, KvError, LeaseLost };

const PAGE_ENTRIES_MAX = 1000;
const COUNT_KEYS_MAX = 10_000;
const READ_KEYS_MAX = 1000;
const BATCH_ITEMS_MAX = 1000;
const BATCH_CHARS_MAX = 1 << 20;
const RANGE = ["prefix", "contains", "start", "end"];
const LIST = [...RANGE, "reverse", "keysOnly", "limit", ...CALL];
const STORE = ["token", "timeoutMs", "retries", "fetch", "asBytes", "combineGets"];
const absent = "key-not-found";
const GETS = { isWrite: false, expects: "results" };
const CONDITION = ["ifRevision", "ifAbsent", "ifPresent"];
/** `node.js` replaces these defaults through a static property. Next.js ties each `fetch` to one page, so its gets must stay separate. */
const RUNTIME = Symbol.for("kvstore.runtime");
const FETCH_RUNTIME = { defer: (send) => Promise.resolve().then(send), combineGets: false };

export class KvStore {
  #transport;
  #gets;

  constructor(url, options = {}) {
    options = check(options, STORE);
    const { connect, defer, combineGets, CombinedCalls } = new.target[RUNTIME] ?? FETCH_RUNTIME;
    // A program's own `fetch` may add the credentials of whoever calls it, so its calls must not share a request.
    const combines = options.combineGets ?? (combineGets && !options.fetch);
    const order = combines ? new SendOrder((send) => defer(send, this.#transport.isIdle)) : undefined;
    const runtime = options.fetch ? { order } : { order, connect, CombinedCalls };
    this.#transport = new Transport(url ?? "http://127.0.0.1:8000", options, runtime);

    if (order) {
      const readMany = (keys, call) => this.#transport.send("POST", "read/?snapshot=false", { ...GETS, body: JSON.stringify({ keys }) }, call);
      this.#gets = new CombinedGets({ readOne: (key, call) => this.#read(key, call), readMany, order });
    }
  }

  static fromEnv(options = {}) {
    options = check(options, STORE);
    const env = globalThis.process?.env;
    if (!env) throw new TypeError("this runtime has no process.env; use new KvStore(url, { token }) instead");
    if (options.retries === undefined && /\D/.test(env.KVSTORE_RETRIES ?? "")) {
      throw new TypeError(`KVSTORE_RETRIES must be a non-negative integer; got ${JSON.stringify(env.KVSTORE_RETRIES)}`);
    }
    const { token = env.KVSTORE_TOKEN || undefined, retries = env.KVSTORE_RETRIES ? Number(env.KVSTORE_RETRIES) : undefined } = options;
    return new this(env.KVSTORE_URL ? baseOf(env.KVSTORE_URL, "KVSTORE_URL: ") : undefined, { ...options, token, retries });
  }

  async get(key, options) {
    options = options === undefined ? {} : check(options, ["default", ...CALL]);
    checkKey(key);
    const { signal, timeoutMs = this.#transport.timeoutMs, retries = this.#transport.retries } = options;
    let wire = await (this.#gets ? this.#gets.get(key, signal, timeoutMs, retries) : this.#read(key, options));
    if (typeof wire === "function") wire = await wire();
    const entry = entryAt(key, wire, this.#transport.asBytes);
    if (entry) checkHasValue(entry);
    if (!("default" in options)) return entry;
    return entry ? entry.value : options.default;
  }

  async exists(key, options = {}) {
    options = check(options, CALL);
    checkKey(key);
    // Counting a range of one key does not transfer the value.
    return (await this.count({ ...options, start: key, end: key })) > 0;
  }

  async getMany(keys, options = {}) {
    options = check(options, CALL);
    keys = listOf("keys", keys);
    keys.forEach(checkWhole);
    const body = toJson({ keys });
    const { results } = await this.#transport.send("POST", "read/", { body, isWrite: false, expects: "results" }, options);
    return this.#entriesOf(results);
  }

  async put(key, value, options = {}) {
    options = check(options, ["ttl", "contentType", ...CONDITION, ...CALL]);
    let { contentType } = options;
    const ttl = optionalTtl(options.ttl);
    if (value instanceof Blob) {
      contentType ??= value.type || undefined;
      value = await value.arrayBuffer();
    }
    value = bytesOf(value) ?? value;
    // The value is here already.
    const headers = { Prefer: "return=minimal" };
    // Bytes are copied, because the caller may reuse its buffer while the request waits or is retried.
    const request =
      value instanceof Uint8Array
        ? { headers, query: { raw: true, ttl }, body: value.slice(), type: mediaTypeForBytes(value, contentType) ?? UNTYPED }
        : { headers, body: toJson({ value: wireValue(value).value, content_type: contentType, ttl }) };
    request.mayShare = true;
    const answer = await this.#write("PUT", key, request, options);
    return Object.assign(entryAt(key, answer), { value });
  }

  async putMany(pairs, options = {}) {
    options = check(options, ["prefix", "ttl", ...CALL]);
    const { prefix = "", ttl } = options;
    if (typeof pairs !== "object" || pairs instanceof Promise || pairs[Symbol.asyncIterator]) {
      throw new TypeError("putMany takes an object, a Map or a synchronous iterable of pairs");
    }
    // All are serialized first, so that a bad value stops the call before any is stored.
    const items = Array.from(new Map(pairs[Symbol.iterator] ? pairs : Object.entries(pairs)), ([name, value]) => {
      return toJson(wireItem({ key: prefix + nameOf(name), value, ttl }));
    });
    for (let from = 0, to = 0; from < items.length; from = to) {
      let chars = items[to++].length;
      while (to < items.length && to - from < BATCH_ITEMS_MAX && (chars += items[to].length) <= BATCH_CHARS_MAX) to++;
      const request = { body: `{"items":[${items.slice(from, to)}]}`, headers: { Prefer: "return=minimal" }, expects: "count" };
      await this.#transport.send("POST", "kv/batch/", request, options).catch((error) => {
        throw error instanceof KvError ? Object.assign(error, { stored: from }) : error;
      });
    }
    return items.length;
  }

  async delete(key, options = {}) {
    options = check(options, [...CONDITION, ...CALL]);
    return (await this.#write("DELETE", key, { absent, mayShare: true }, options)) !== null;
  }

  async increment(key, by = 1, options = {}) {
    options = check(options, ["ttl", "initialTtl", ...CONDITION, ...CALL]);
    return this.#patch(key, { increment: by, ttl: wireTtl(options.ttl), initial_ttl: wireTtl(options.initialTtl) }, options);
  }

  async merge(key, members, options = {}) {
    options = check(options, ["ttl", ...CONDITION, ...CALL]);
    if (members === undefined) throw new TypeError("merge takes a key and an object; got undefined");
    return this.#patch(key, { merge: members, ttl: wireTtl(options.ttl) }, options);
  }

  async touch(key, ttl, options = {}) {
    options = check(options, [...CONDITION, ...CALL]);
    return this.#patch(key, { ttl: wireTtl(ttl) }, options);
  }

  async batch(items, options = {}) {
    options = check(options, CALL);
    const list = listOf("items", items);
    for (const item of list) {
      checkWhole(item.key);
      checkRevision(item);
    }
    const request = { body: toJson({ items: list.map(wireItem) }) };
    const failed = ({ errors }) => list[/^\/items\/(\d+)/.exec(errors?.[0]?.pointer)?.[1]]?.key;
    const answers = await this.#conditional(failed, options, () => this.#transport.send("POST", "kv/batch/", request, options));
    // The response to a retry omits merged values, so read them. The batch is already applied, so a failed read must not fail the call.
    const omitted = answers.filter((answer, at) => list[at].merge && !("value" in answer)).map(({ key }) => key);
    const current = new Map();
    while (omitted.length) {
      const entries = await this.getMany(omitted.splice(0, READ_KEYS_MAX), callOptions(options)).catch(() => null);
      if (!entries) break;
      for (const entry of entries) if (entry) current.set(entry.key, entry);
    }
    return answers.map((answer) => ("revision" in answer ? (current.get(answer.key) ?? new Entry(answer, this.#transport.asBytes)) : null));
  }

  async *list(options = {}) {
    options = check(options, LIST);
    for await (const { entries } of this.#pages(options)) yield* entries;
  }

  async page(options = {}) {
    options = check(options, ["cursor", ...LIST]);
    const { limit = 100 } = options;
    checkCount("limit", limit);
    const pages = [];
    for await (const page of this.#pages({ ...options, limit })) pages.push(page);
    return { entries: pages.flatMap(({ entries }) => entries), nextCursor: pages.at(-1).nextCursor };
  }

  async count(options = {}) {
    options = check(options, [...RANGE, ...CALL]);
    const { prefix, contains, start, end } = options;
    return this.#total("GET", "count", { prefix, contains, start, end, count_only: true, limit: COUNT_KEYS_MAX }, options);
  }

  async deletePrefix(prefix, options = {}) {
    options = check(options, CALL);
    checkKey(prefix, "prefix");
    return this.#total("DELETE", "deleted", { prefix }, options);
  }

  async redis(command, options = {}) {
    options = check(options, CALL);
    if (!Array.isArray(command)) throw new TypeError('a command must be an array, such as ["GET", "a"]');
    const headers = { "Upstash-Encoding": "base64" };
    const request = { headers, body: toJson(command.map(wireArgument)), idempotency: "refused", expects: "result" };
    const { result } = await this.#transport.send("POST", "redis/", request, options);
    return replyOf(result, this.#transport.asBytes);
  }

  watch(options = {}) {
    options = check(options, ["prefix", "cursor", "initial", "keysOnly", ...CALL]);
    return watch(this.#transport, options);
  }

  live(prefix, show, options = {}) {
    options = check(options, ["keysOnly", "onError"]);
    if (typeof prefix !== "string" || typeof show !== "function") throw new TypeError("live takes a prefix and a function");
    checkWhole(prefix);
    return live(this.#transport, prefix, show, options);
  }

  async lease(key, options, work) {
    options = check(options, ["ttl", "waitMs", "value", "signal"]);
    if (typeof work !== "function") throw new TypeError("lease takes a key, options and a function");
    return lease(this, key, options, work);
  }

  async cached(key, options, compute) {
    options = check(options, ["ttl", "waitMs", "leaseTtl", "signal"]);
    if (typeof compute !== "function") throw new TypeError("cached takes a key, options and a function");
    return cached(this, key, options, compute, this.#transport.asBytes);
  }

  queue(name, options = {}) {
    return new Queue(this, name, options);
  }

  limiter(name, options = {}) {
    return new Limiter(this, name, options);
  }

  async link(key, options = {}) {
    options = check(options, ["ttl", "filename", ...CALL]);
    return this.#sign(withQuery(pathOf(key), { raw: true }), options);
  }

  async changesLink(options = {}) {
    options = check(options, ["prefix", "cursor", "initial", "keysOnly", "ttl", ...CALL]);
    const { prefix, cursor, initial, keysOnly } = options;
    return this.#sign(withQuery("changes/", { prefix, cursor: cursor || undefined, initial, keys_only: keysOnly }), options);
  }

  async createToken(name, options = {}) {
    options = check(options, ["rights", "prefixes", "grants", "ttl", "requestsPerSecond", ...CALL]);
    const { rights, prefixes, grants, ttl, requestsPerSecond } = options;
    const body = toJson({ name, rights, prefixes, grants, ttl: optionalTtl(ttl), requests_per_second: requestsPerSecond });
    return recordOf(await this.#transport.send("POST", "tokens/", { body, idempotency: "ignored", expects: "token" }, options));
  }

  async tokens(options = {}) {
    options = check(options, CALL);
    return (await this.#transport.send("GET", "tokens/", { expects: "tokens" }, options)).tokens.map(recordOf);
  }

  async revokeToken(name, options = {}) {
    options = check(options, CALL);
    if (typeof name !== "string" || !/^[\w-]+$/.test(name)) throw new TypeError(`${JSON.stringify(name)} is not a valid token name`);
    return (await this.#transport.send("DELETE", `tokens/${name}/`, { absent: "token-not-found", idempotency: "ignored" }, options)) !== null;
  }

  async access(options = {}) {
    options = check(options, CALL);
    return recordOf(await this.#transport.send("GET", "access/", { expects: "token_required" }, options));
  }

  /** @type {(key: string, options: object) => Promise<unknown>} */
  #read(key, options) {
    return this.#transport.send("GET", pathOf(key), { absent }, options);
  }

  async #sign(path, options) {
    const body = toJson({ path: BASE + path, ttl: optionalTtl(options.ttl), filename: options.filename });
    return this.#transport.base + (await this.#transport.send("POST", "links/", { body, isWrite: false, expects: "url" }, options)).url;
  }

  async *#pages(options) {
    const { prefix, contains, start, end, reverse, keysOnly, cursor, limit = Infinity } = options;
    // A web form sends an empty cursor for the first page.
    const query = { prefix, contains, start, end, reverse, keys_only: keysOnly, cursor: cursor || undefined };
    for (let left = limit; left > 0;) {
      query.limit = Math.min(left, PAGE_ENTRIES_MAX);
      const page = await this.#transport.send("GET", "kv/", { query, expects: "results" }, options);
      yield { entries: this.#entriesOf(page.results), nextCursor: page.next_cursor ?? null };
      // A page may be empty though others follow.
      if (!page.has_more) return;
      query.cursor = page.next_cursor;
      left -= page.results.length;
    }
  }

  #entriesOf(wires) {
    return wires.map((wire) => entryOf(wire, this.#transport.asBytes));
  }

  /** The sum of a member over all pages of a range. Ranges take no idempotency key. */
  async #total(method, member, query, options) {
    const request = { query, expects: member, idempotency: method === "GET" ? undefined : "refused" };
    for (let total = 0; ;) {
      const page = await this.#transport.send(method, "kv/", request, options).catch((error) => {
        throw request.idempotency && total ? afterWrite(error) : error;
      });
      total += page[member];
      if (!page.has_more) return total;
      query.cursor = page.next_cursor;
    }
  }

  async #patch(key, patch, options) {
    // The response contains the whole value, which is known to be short only after an increment.
    const answer = await this.#write("PATCH", key, { body: toJson(patch), absent, mayShare: "increment" in patch }, options);
    // The answer to a repeat has no value, unless it counts.
    const isWhole = !answer || "value" in answer;
    const entry = entryAt(key, answer, this.#transport.asBytes);
    if (isWhole || options[NO_READ]) return entry;
    return this.#present(key, options, entry).catch((error) => Promise.reject(afterWrite(error)));
  }

  /** What is there now, or `otherwise` where the token may write and not read. */
  async #present(key, options, otherwise) {
    try {
      return entryAt(key, await this.#read(key, options), this.#transport.asBytes);
    } catch (error) {
      if (error.status === 403) return otherwise;
      throw error;
    }
  }

  async #write(method, key, request, options) {
    const path = pathOf(key);
    const { if_match, if_none_match } = wireCondition(options);
    const headers = (request.headers ??= {});
    if (if_match !== undefined) headers["If-Match"] = if_match;
    if (if_none_match) headers["If-None-Match"] = if_none_match;
    return this.#conditional(
      () => key,
      options,
      () => this.#transport.send(method, path, request, options),
    );
  }

  /** Adds to a condition that failed what is there. */
  async #conditional(keyOf, options, send) {
    try {
      return await send();
    } catch (error) {
      if (error instanceof ConditionFailed) {
        error.key = keyOf(error);
        if (!options[NO_READ]) error.entry = await this.#present(error.key, options);
      }
      throw error;
    }
  }
}

/**
 * `Array.from` alone would turn a string into its letters, and a promise or a single item into an empty list.
 * @type {(name: string, list: any) => any[]}
 */
function listOf(name, list) {
  if (typeof list === "string" || !(list?.[Symbol.iterator] || list?.length >= 0)) throw new TypeError(`${name} must be an array or another iterable`);
  return Array.from(list);
}

/** A token or a caller's rights, with names in camel case and times as dates. */
function recordOf(wire) {
  const camel = (name) => name.replace(/_(.)/g, (_, letter) => letter.toUpperCase());
  return Object.fromEntries(Object.entries(wire).map(([name, value]) => [camel(name), name.endsWith("_at") ? new Date(value) : value]));
}

/**
 * Marks an error that followed an applied write, so that the caller does not conclude that the call is safe to repeat.
 * @type {(error: unknown) => unknown}
 */
const afterWrite = (error) => (error instanceof KvError ? Object.assign(error, { outcome: "unknown" }) : error);

/** An entry that must be about this key. */
function entryAt(key, answer, asBytes) {
  if (answer && answer.key !== key) {
    const detail = `the response for ${JSON.stringify(key)} contains the key ${JSON.stringify(answer.key)}; check whether a proxy rewrites paths`;
    throw new KvError(detail, { code: "bad-answer", detail });
  }
  return entryOf(answer, asBytes);
}

/** The path of a key. One that something on the way would rewrite travels in the query. */
function pathOf(key) {
  checkKey(key);
  const parts = key.split("/");
  const isRewritten = parts.some((part) => ["", ".", ".."].includes(part));
  return isRewritten ? `kv/?key=${encodeURIComponent(key)}` : `kv/${parts.map(encodeURIComponent).join("/")}/`;
}
