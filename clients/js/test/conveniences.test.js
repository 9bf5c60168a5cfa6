/** Tests the types of values after a round trip, fractional TTLs, large pages and the constructor that reads the environment. */

import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";

import { KvStore } from "../kvstore.js";
import { Server, cuttingProxy, scripted } from "./servers.js";

const TOKEN = "a-token-of-20-letters";
const DAY = new Date(0);
/** @type {(text: string) => Uint8Array} */
const utf8 = (text) => new TextEncoder().encode(text);
/** Each value with the form in which it is read. */
const FORMS = [
  [DAY, DAY.toISOString()],
  [{ at: DAY, missing: undefined, zero: -0 }, { at: DAY.toISOString(), zero: 0 }],
  [new (class { name = "Ada"; })(), { name: "Ada" }],
  [null, null],
];
const BYTE_FORMS = [
  [Buffer.from("<p>hi</p>"), utf8("<p>hi</p>")],
  [utf8("\ufeffa"), utf8("\ufeffa")],
  [Buffer.from([255]), Uint8Array.of(255)],
  [new Blob(["[1]"], { type: "application/json" }), [1]],
];
/** @type {Server} */
let server;
/** @type {KvStore} */
let kv;

/**
 * Creates a client while the given variables, and no other client variables, are set.
 * @param {Record<string, string>} variables
 * @param {import("../kvstore.js").StoreOptions} [options]
 * @returns {KvStore}
 */
function fromEnv(variables, options) {
  const { env } = process;
  process.env = variables;
  try {
    return KvStore.fromEnv(options);
  } finally {
    process.env = env;
  }
}

describe("conveniences", () => {
  before(async () => {
    server = await Server.start({ KVSTORE_TOKEN: TOKEN });
    kv = new KvStore(server.url, { token: TOKEN });
  });
  after(() => server.end());

  test("cached returns the same on a miss and on a hit", async () => {
    for (const [number, [value, form]] of [...FORMS, ...BYTE_FORMS].entries()) {
      const cached = () => kv.cached(`cached/${number}`, {}, () => value);
      assert.deepEqual([await cached(), await cached()], [form, form]);
    }
  });

  test("every read returns the same form", async () => {
    const queue = kv.queue("forms");
    for (const [value, form] of FORMS) {
      await kv.put("merged", {});
      await queue.add(value);
      assert.equal((await kv.put("put", value)).value, value);
      const entries = [await kv.get("put"), ...(await kv.batch([{ key: "item", value }]))];
      const found = [...entries.map((entry) => entry.value), ...(await kv.merge("merged", { field: [value] })).value.field];
      await queue.work((task) => found.push(task), { untilEmpty: true });
      assert.deepEqual(found, [form, form, form, form]);
    }
  });

  test("a retried batch returns its values", async () => {
    await kv.put("retried/merged", { a: 1 });
    const proxy = await cuttingProxy(server.url);
    const entries = await new KvStore(proxy.url, { token: TOKEN })
      .batch([
        { key: "retried/day", value: DAY },
        { key: "retried/text", value: utf8("abc") },
        { key: "retried/binary", value: Uint8Array.of(255) },
        { key: "retried/count", increment: 2 },
        { key: "retried/merged", merge: { b: 2 } },
        { key: "retried/missing", delete: true },
      ])
      .finally(proxy.end);
    assert.deepEqual(entries.map((entry) => entry && entry.value), [DAY.toISOString(), utf8("abc"), Uint8Array.of(255), 2, { a: 1, b: 2 }, null]);
  });

  test("asBytes returns bytes from every read and from a watch", async () => {
    const raw = new KvStore(server.url, { token: TOKEN, asBytes: true });
    const values = [utf8("abc"), Uint8Array.of(255), utf8(""), { a: "b" }];
    const keys = values.map((_, at) => `raw/${at}`);
    const cached = () => Promise.all(keys.map((key, at) => raw.cached(key, {}, () => values[at])));
    assert.deepEqual([await cached(), await cached()], [values, values]);
    const watched = [];
    for await (const { entry } of raw.watch({ prefix: "raw/", initial: true })) if (watched.push(entry) === keys.length) break;
    const reads = [
      watched,
      await raw.getMany(keys),
      (await raw.page({ prefix: "raw/" })).entries,
      await Promise.all(keys.map((key) => raw.touch(key, null))),
      await raw.batch(keys.map((key, at) => ({ key, value: values[at] }))),
    ];
    for (const entries of reads) assert.deepEqual(entries.map(({ value }) => value), values);
    assert.deepEqual([await raw.cached("text", {}, () => "é"), await raw.cached("text", {}, () => "é")], [utf8("é"), utf8("é")]);
    assert.equal((await raw.limiter("raw", { limit: 1, windowMs: 60_000 }).hit("ada")).allowed, true);
  });

  test("a fractional TTL is rounded up", async () => {
    const ttl = 599.1;
    await kv.putMany({ "ttl/many": 1 }, { ttl });
    await kv.cached("ttl/cached", { ttl }, () => 1);
    const entries = [
      await kv.put("ttl/document", {}, { ttl }),
      await kv.put("ttl/bytes", utf8("a"), { ttl }),
      await kv.increment("ttl/count", 1, { initialTtl: ttl }),
      await kv.increment("ttl/count", 1, { ttl }),
      await kv.merge("ttl/document", { a: 1 }, { ttl }),
      await kv.touch("ttl/bytes", ttl),
      await kv.lease("ttl/lease", { ttl }, () => kv.get("ttl/lease")),
      ...(await kv.batch([{ key: "ttl/item", value: 1, ttl }, { key: "ttl/sum", increment: 1, initialTtl: ttl }])),
      ...(await kv.getMany(["ttl/many", "ttl/cached"])),
    ];
    for (const { key, expiresAt, updatedAt } of entries) assert.equal(Math.round((expiresAt - updatedAt) / 1000), 600, key);
    await kv.link("ttl/bytes", { ttl });
    await kv.createToken("brief", { rights: ["read"], ttl });
    await kv.queue("ttl", { leaseTtl: ttl }).add(1);
  });

  test("a page can be larger than one request", async () => {
    const numbers = Array.from({ length: 1200 }, (_, number) => 1000 + number);
    await kv.putMany(numbers.map((number) => [number, number]), { prefix: "large/" });
    const first = await kv.page({ prefix: "large/", limit: 1100 });
    const second = await kv.page({ prefix: "large/", limit: 1100, cursor: first.nextCursor });
    assert.deepEqual([[...first.entries, ...second.entries].map(({ value }) => value), second.nextCursor], [numbers, null]);
    assert.equal((await kv.page({ prefix: "large/" })).entries.length, 100);
    await assert.rejects(kv.page({ limit: 0 }), /limit must be a positive integer/);
  });

  test("the length of a queue counts running jobs but not failed ones", async () => {
    const queue = kv.queue("q".repeat(255), { attempts: 1 });
    await kv.batch([queue.item(1), queue.item(2)]);
    const lengths = [];
    const fail = async () => {
      lengths.push(await queue.length());
      throw new Error("out of paper");
    };
    await queue.work(fail, { untilEmpty: true, onError() {} });
    assert.deepEqual([lengths, await queue.length()], [[2, 1], 0]);
  });

  test("a value in place of the options gets a hint", async () => {
    await assert.rejects(kv.list("user:").next(), /did you mean \{ prefix: "user:" \}/);
    await assert.rejects(kv.count("user:"), /did you mean \{ prefix: "user:" \}/);
    await assert.rejects(kv.put("k", 1, 60), /did you mean \{ ttl: 60 \}/);
    await assert.rejects(kv.get("k", null), /did you mean \{ default: null \}/);
  });

  test("fromEnv reads the variables, and options take precedence", async () => {
    const variables = { KVSTORE_URL: server.url, KVSTORE_TOKEN: TOKEN, KVSTORE_RETRIES: "" };
    assert.equal(await fromEnv(variables).exists("nothing"), false);
    await assert.rejects(fromEnv(variables, { token: "wrong" }).get("k"), { status: 401 });
    const mock = await scripted([[503, {}, ""], [503, {}, ""], [503, {}, ""]]);
    await assert.rejects(fromEnv({ KVSTORE_URL: mock.url, KVSTORE_RETRIES: "1" }).get("k").finally(mock.end), { status: 503 });
    assert.equal(mock.requests.length, 2);
    assert.throws(() => fromEnv({ KVSTORE_URL: "no-scheme" }), /KVSTORE_URL/);
    assert.throws(() => fromEnv({ KVSTORE_RETRIES: "-1" }), /KVSTORE_RETRIES/);
  });
});
