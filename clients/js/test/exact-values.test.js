/** Checks that a value comes back with its bytes and its type, and that bookkeeping never comes back as a value. */

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { after, before, beforeEach, describe, test } from "node:test";

import * as standard from "../kvstore.js";
import * as node from "../node.js";
import { Server } from "./servers.js";

const utf8 = (text) => new TextEncoder().encode(text);
/** The first byte is never valid in UTF-8. */
const noise = (size) => Uint8Array.from([0xff, ...createHash("shake128", { outputLength: size }).update("seed").digest()]);
const numbers = (length) => Array.from({ length }, (_, at) => at);

const TEXTS = ["", "OK", "T0s=", "12", "null", '{"tree":"a"}', "\b\x01", "\0", "\ufeffa", "é\ufffd🎉", "\x80\u{10ffff}", "\\ud83c", "a".repeat(70_000)];
const BINARY = [Uint8Array.of(0xed, 0xa0, 0xbc), Uint8Array.of(0xc3), ...[1, 2, 3, 200, 70_000].map(noise)];
const BYTES = [...TEXTS.map(utf8), ...BINARY];
const SHORT = [utf8("\b\x01"), noise(1), utf8(""), "\b\x01"];
const LARGE = {
  "large:list": ["RPUSH", "large:list", ...numbers(129)],
  "large:set": ["SADD", "large:set", ...numbers(129)],
  "large:stream": ["XGROUP", "CREATE", "large:stream", "group", "$", "MKSTREAM"],
  "large:wide": ["RPUSH", "large:wide", "x".repeat(5000), "y"],
  "large:zset": ["ZADD", "large:zset", ...numbers(129).flatMap((at) => [at, at])],
};

/** Returns the entries of all keys from each method that reads several keys. `keys` is sorted. */
async function reads(kv, prefix, keys) {
  const watched = [];
  for await (const { entry } of kv.watch({ prefix, initial: true })) if (watched.push(entry) === keys.length) break;
  const shown = Promise.withResolvers();
  const stop = kv.live(prefix, shown.resolve, { onError: shown.reject });
  return [
    watched,
    await shown.promise.finally(stop),
    await kv.getMany(keys),
    await Array.fromAsync(kv.list({ prefix })),
    (await kv.page({ prefix })).entries,
    await Promise.all(keys.map((key) => kv.touch(key, 600))),
  ];
}

let server;
before(async () => (server = await Server.start()));
after(() => server.end());

for (const [name, { KvStore }] of Object.entries({ standard, node })) {
  const connect = (options) => new KvStore(server.url, options);

  describe(`exact values of the ${name} entry point`, () => {
    let kv;
    beforeEach(() => (kv = connect()).redis(["FLUSHALL"]));

    test("every read returns what every write stored", async () => {
      const values = [...BYTES, ...TEXTS, { a: [1, "é"] }, 12, null];
      const pairs = values.map((value, at) => [`v:${10 + at}`, value]);
      const keys = pairs.map(([key]) => key);
      const writes = [
        () => Promise.all(pairs.map(([key, value]) => kv.put(key, value))),
        () => kv.putMany(pairs),
        () => kv.batch(pairs.map(([key, value]) => ({ key, value }))),
      ];
      for (const write of writes) {
        await write();
        for (const entries of [await Promise.all(keys.map((key) => kv.get(key))), ...(await reads(kv, "v:", keys))]) {
          entries.forEach(({ value }, at) => assert.deepEqual(value, values[at]));
          assert.deepEqual(entries.map(({ contentType }) => contentType), values.map((_, at) => (at < values.length - 3 ? undefined : "application/json")));
        }
      }
    });

    test("every form of bytes comes back as bytes", async () => {
      const bytes = utf8("abcd");
      for (const value of [bytes.buffer, Buffer.from(bytes), new DataView(bytes.buffer), new Uint16Array(bytes.buffer), new Blob([bytes])]) {
        await kv.put("form", value);
        assert.deepEqual((await kv.get("form")).value, bytes);
      }
    });

    test("a media type does not change the type", async () => {
      for (const contentType of ["application/x-protobuf", "text/plain; charset=utf-8"]) {
        for (const value of SHORT) {
          const items = [{ key: "a", value, contentType }, { key: "b", value, content_type: contentType }];
          for (const entry of [await kv.put("put", value, { contentType }), await kv.get("put"), ...(await kv.batch(items))]) {
            assert.deepEqual([entry.value, entry.contentType], [value, contentType]);
          }
        }
      }
    });

    test("values of other writers are text if they are UTF-8", async () => {
      await kv.redis(["SET", "o:1", "abc"]);
      await kv.batch([{ key: "o:2", value: "YWJj", encoding: "base64" }]);
      await kv.batch([{ key: "o:3", value: "YWJj", encoding: "base64", contentType: "application/octet-stream" }]);
      assert.deepEqual((await kv.page({ prefix: "o:" })).entries.map(({ value }) => value), ["abc", "abc", "abc"]);
    });

    test("helpers return bytes", async () => {
      for (const [at, value] of SHORT.entries()) {
        const cached = () => kv.cached(`cache:${at}`, {}, () => value);
        const failure = await kv.lease("lock", { value }, () => kv.put("lock", 1, { ifAbsent: true }).catch((error) => error));
        assert.deepEqual([await cached(), await cached(), failure.entry.value], [value, value, value]);
      }
    });

    test("a retried job keeps its task", async () => {
      for (const [at, task] of [utf8("\b\x01"), noise(1), "CAE=", ["a"]].entries()) {
        const queue = kv.queue(`jobs${at}`, { attempts: 2, backoffMs: 0 });
        const found = [];
        const handle = (given) => {
          found.push(structuredClone(given));
          if (Array.isArray(given)) given.pop();
          throw new Error("half \ud83c");
        };
        await queue.add(task);
        await queue.work(handle, { untilEmpty: true, onError: () => {} });
        const [{ value }] = await Array.fromAsync(queue.failed());
        assert.deepEqual([...found, value], [task, task, { task, attempts: 2, error: "Error: half \ufffd" }]);
      }
    });

    test("redis keeps arguments and replies", async () => {
      const key = noise(1);
      for (const asBytes of [false, true]) {
        const client = connect({ asBytes });
        const expected = asBytes ? BYTES : [...TEXTS, ...BINARY];
        await client.redis([utf8("RPUSH"), key, ...BYTES, ...BYTES.map((bytes) => Buffer.from(bytes))]);
        for (const value of expected) assert.deepEqual(await client.redis(["LPOP", key]), value);
        assert.deepEqual(await client.redis(["LMPOP", 1, key.buffer, "LEFT", "COUNT", 100]), [key, expected]);

        const text = asBytes ? utf8 : String;
        for (const [command, reply] of [[["SET", "a", 1], text("OK")], [["PING"], text("PONG")], [["INCR", "a"], 2], [["GET", "none"], null]]) {
          assert.deepEqual(await client.redis(command), reply);
        }
      }
    });

    test("redis returns a binary value of a put", async () => {
      await kv.put("job", noise(2));
      assert.deepEqual(await kv.redis(["GETDEL", "job"]), noise(2));
    });

    test("a lone surrogate is refused before anything is sent", async (t) => {
      const fetch = t.mock.fn();
      const offline = connect({ fetch, retries: 0 });
      const calls = [
        (half) => offline.put("k", half),
        (half) => offline.put("k", { a: [half] }),
        (half) => offline.put("k", { [half]: 1 }),
        (half) => offline.put(half, utf8("a")),
        (half) => offline.putMany({ a: 1, b: half }),
        (half) => offline.putMany({ a: 1 }, { prefix: half }),
        (half) => offline.batch([{ key: "k", value: half }]),
        (half) => offline.batch([{ key: "k", merge: { a: half } }]),
        (half) => offline.merge("k", { a: half }),
        (half) => offline.redis(["SET", "k", half]),
        (half) => offline.queue("q").add({ a: half }),
        (half) => offline.limiter("l", { limit: 1, windowMs: 1 }).hit(half),
        (half) => offline.lease("k", { value: half }, () => {}),
        (half) => offline.cached(half, {}, () => 1),
        (half) => offline.link("k", { filename: half }),
        (half) => offline.createToken("t", { rights: ["read"], prefixes: [half] }),
        (half) => offline.deletePrefix(half),
        (half) => offline.page({ contains: half }),
      ];
      for (const call of calls) {
        for (const half of ["a\ud83c", "\\\udc80"]) await assert.rejects(call(half), { name: "TypeError", message: /unpaired surrogate/ }, String(call));
      }
      assert.equal(fetch.mock.callCount(), 0);
    });

    test("cached refuses the key of a lease", async () => {
      const inner = () => kv.cached("search:car:lease", {}, () => 1).catch((error) => error.name);
      assert.equal(await kv.cached("search:car", {}, inner), "TypeError");
      assert.equal(await kv.cached("search:lease:car", {}, () => 1), 1);
    });

    test("a large collection has no value", async () => {
      for (const command of Object.values(LARGE)) await kv.redis(command);
      const keys = Object.keys(LARGE);
      const refusal = { name: "KvError", code: "wrong-type", message: /large collection/ };
      for (const client of [kv, connect({ asBytes: true })]) {
        const calls = keys.flatMap((key) => [client.get(key), client.get(key, { default: 0 }), client.cached(key, {}, () => 1)]);
        await Promise.all(calls.map((call) => assert.rejects(call, refusal)));

        const failure = await client.put(keys[0], 1, { ifAbsent: true }).catch((error) => error);
        for (const entry of [failure.entry, ...(await reads(client, "large:", keys)).flat()]) {
          assert.equal(entry.value, undefined);
          assert.match(entry.elementsUrl, /\/elements\//);
          assert.throws(() => entry.bytes(), refusal);
        }
      }
    });
  });
}
