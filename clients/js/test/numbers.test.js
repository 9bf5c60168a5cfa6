/** Checks that no read, write or read-modify-write changes a number. */

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { readFileSync } from "node:fs";
import { after, before, describe, test } from "node:test";

import * as standard from "../kvstore.js";
import * as node from "../node.js";
import { Server, scripted } from "./servers.js";

const NUMBERS = JSON.parse(readFileSync(new URL("../../tests/numbers.json", import.meta.url)));
const TEXTS = [...NUMBERS.small, ...NUMBERS.long_integers, ...NUMBERS.long_decimals, "-0"];
const ID = 1234567890123456789n;

const valueOf = (text) => (NUMBERS.long_integers.includes(text) ? BigInt(text) : Number(text));
const documentOf = (text) => `{"n":${text},"deep":[{"list":[${text}]}],"text":":${text}"}`;

let server;
before(async () => (server = await Server.start()));
after(() => server.end());

const rawUrl = (key) => `${server.url}/kv-store/v1/kv/${key}/?raw=true`;
const stored = async (key) => (await fetch(rawUrl(key))).text();

async function store(key, body) {
  const response = await fetch(rawUrl(key), { method: "PUT", headers: { "Content-Type": "application/json" }, body });
  assert.ok(response.ok, await response.text());
}

/** Each way to read the entry of a key that is not the prefix of another. */
const READS = {
  get: (kv, key) => kv.get(key),
  "combined gets": async (kv, key) => (await Promise.all([kv.get(key), kv.get("none")]))[0],
  getMany: async (kv, key) => (await kv.getMany([key]))[0],
  list: async (kv, prefix) => (await Array.fromAsync(kv.list({ prefix })))[0],
  page: async (kv, prefix) => (await kv.page({ prefix })).entries[0],
  touch: (kv, key) => kv.touch(key, null),
  merge: (kv, key) => kv.merge(key, {}),
  batch: async (kv, key) => (await kv.batch([{ key, merge: {} }]))[0],
  conflict: (kv, key) => kv.put(key, 1, { ifAbsent: true }).catch((error) => error.entry),
  watch: async (kv, prefix) => (await kv.watch({ prefix, initial: true })[Symbol.asyncIterator]().next()).value.entry,
  live: (kv, prefix) => {
    const { promise, resolve, reject } = Promise.withResolvers();
    return promise.finally(kv.live(prefix, ([entry]) => resolve(entry), { onError: reject }));
  },
};

/** Each way to write a document to a key that is absent. */
const WRITES = {
  put: (kv, key, value) => kv.put(key, value),
  "combined puts": (kv, key, value) => Promise.all([kv.put(key, value), kv.delete("none")]),
  putMany: (kv, key, value) => kv.putMany({ [key]: value }),
  batch: (kv, key, value) => kv.batch([{ key, value }]),
  merge: (kv, key, value) => kv.put(key, {}).then(() => kv.merge(key, value)),
  cached: async (kv, key, value) => assert.deepEqual(await kv.cached(key, {}, () => value), value),
};

for (const [name, { KvStore }] of Object.entries({ standard, node })) {
  describe(`numbers of the ${name} entry point`, () => {
    let kv;
    before(() => (kv = new KvStore(server.url)));

    test("a read-modify-write keeps each number", async () => {
      for (const text of TEXTS) {
        await store("one", documentOf(text).replace(":", ": \n"));
        const entry = await kv.get("one");
        assert.deepEqual([entry.value.n, entry.value.deep[0].list[0], entry.value.text], [valueOf(text), valueOf(text), `:${text}`]);
        assert.equal(new TextDecoder().decode(entry.bytes()), documentOf(text));

        await kv.put("one", { ...entry.value, visits: 2 }, { ifRevision: entry.revision });
        assert.equal(await stored("one"), documentOf(text).replace(/}$/, ',"visits":2}'));
      }
    });

    test("every read and every write keeps the numbers", async () => {
      const document = `{${TEXTS.map((text, at) => `"n${10 + at}":${text}`)}}`;
      await store("all", document);
      for (const [readName, read] of Object.entries(READS)) {
        const { value } = await read(kv, "all");
        assert.deepEqual(Object.values(value), TEXTS.map(valueOf), readName);

        for (const [writeName, write] of Object.entries(WRITES)) {
          await kv.delete("copy");
          await write(kv, "copy", value);
          assert.equal(await stored("copy"), document, `${readName}, then ${writeName}`);
        }
      }
    });

    test("a value that is a single number keeps its digits", async () => {
      for (const text of TEXTS) {
        await store("single", text);
        const entry = await kv.get("single");
        assert.deepEqual([entry.value, new TextDecoder().decode(entry.bytes())], [valueOf(text), text]);
      }
    });

    test("a document whose numbers fit is a plain object", async () => {
      for (const text of [...NUMBERS.small, ...NUMBERS.other_spellings]) {
        await store("plain", documentOf(text));
        assert.deepEqual((await kv.get("plain")).value, JSON.parse(documentOf(text)));
      }
    });

    test("a number that the program has changed is written as it is now", async () => {
      await store("changed", '{"a":0.12345678901234567891,"b":1e-400,"c":-0.0}');
      const { value } = await kv.get("changed");
      await kv.put("changed", { ...value, a: 2, b: "none", c: 0 });
      assert.equal(await stored("changed"), '{"a":2,"b":"none","c":0}');
      await assert.rejects(kv.put("changed", { ...value, a: Infinity }), /JSON cannot represent Infinity/);
    });

    test("no 64-bit ID is changed", async () => {
      const bytes = createHash("shake128", { outputLength: 80_000 }).update("ids").digest();
      const { buffer } = Uint8Array.from(bytes);
      const ids = [...new BigInt64Array(buffer), ...new BigUint64Array(buffer)];
      await kv.put("ids", ids);
      await kv.put("ids", [...(await kv.get("ids")).value]);
      assert.equal(await stored("ids"), `[${ids}]`);
    });

    test("counters and Redis integers are exact", async () => {
      await kv.delete("count");
      assert.equal((await kv.increment("count", ID)).value, ID);
      const entries = await Promise.all([kv.increment("count"), kv.increment("count")]);
      assert.deepEqual(new Set(entries.map(({ value }) => value)), new Set([ID + 1n, ID + 2n]));
      assert.equal((await kv.batch([{ key: "count", increment: -2n }]))[0].value, ID);
      assert.equal(await kv.redis(["INCRBY", "count", ID]), 2n * ID);
      assert.equal((await kv.increment("count", -0)).value, 2n * ID);
    });

    test("a job keeps its numbers in each attempt", async () => {
      const queue = kv.queue(name, { attempts: 2, backoffMs: 0 });
      for (const task of [documentOf(ID), documentOf("1e-400"), `${ID}`, "0.12345678901234567891"]) {
        await store(queue.item(0).key, `{"task":${task},"attempts":0}`);
        const handled = [];
        const handle = (given) => {
          handled.push(given);
          throw new Error("again");
        };
        await queue.work(handle, { untilEmpty: true, onError: (error, job) => assert.ok(job, error) });

        const [{ key, value }] = await Array.fromAsync(queue.failed());
        assert.deepEqual(handled, [value.task, value.task]);
        assert.equal(await stored(key), `{"task":${task},"attempts":2,"error":"Error: again"}`);
        await kv.delete(key);
      }
    });

    test("an ID that was read may name a key or a visitor", async () => {
      await kv.putMany([[ID, 1]], { prefix: "user:" });
      assert.ok(await kv.exists(`user:${ID}`));
      assert.ok((await kv.limiter(name, { limit: 1, windowMs: 60_000 }).hit(ID)).allowed);
      await assert.rejects(kv.get(ID), /must be a non-empty string; got 1234567890123456789/);
    });

    test("a program's own toJSON does not turn an ID into a string", async (t) => {
      BigInt.prototype.toJSON = function () {
        return `${this}`;
      };
      t.after(() => delete BigInt.prototype.toJSON);
      await kv.put("id", { id: ID });
      assert.equal(await stored("id"), `{"id":${ID}}`);
    });

    test("a runtime that cannot keep the digits of an integer throws", async (t) => {
      await store("old", `[${ID}]`);
      await store("old-decimal", "[0.12345678901234567891]");
      const { parse } = JSON;
      t.mock.method(JSON, "parse", (text, revive) => parse(text, revive && ((key, value) => revive(key, value))));
      await assert.rejects(kv.get("old"), /update the browser or runtime/);
      assert.deepEqual((await kv.get("old-decimal")).value, [Number("0.12345678901234567891")]);
    });

    test("a Redis string in the form of an object is read as bytes", async (t) => {
      const mock = await scripted([[200, {}, { result: [{ base64: "/wA=" }, [{ base64: "/g==" }], 1, null] }]]);
      t.after(mock.end);
      assert.deepEqual(await new KvStore(mock.url).redis(["LPOP", "jobs", 2]), [Uint8Array.of(255, 0), [Uint8Array.of(254)], 1, null]);
    });
  });
}
