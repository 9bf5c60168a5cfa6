/** The calls that are made of several requests: queue, limiter, cache, live list, ranges, tokens and links. */

import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";

import { KvStore } from "../kvstore.js";
import { Server, eventually } from "./servers.js";

const TOKEN = "a-token-of-20-letters";
const times = (length, make) => Array.from({ length }, (_, number) => make(number));
let server, kv;

async function all(entries) {
  const found = [];
  for await (const { key, value } of entries) found.push([key, value]);
  return found;
}

describe("patterns", () => {
  before(async () => {
    server = await Server.start({ KVSTORE_TOKEN: TOKEN });
    kv = new KvStore(server.url, { token: TOKEN });
  });
  after(() => server.end());

  test("jobs run in order, and a delayed one not before its time", async () => {
    const queue = kv.queue("order");
    const begun = Date.now();
    await queue.add("late", { delayMs: 1000 });
    await kv.batch(times(40, (number) => queue.item(number, { delayMs: -60_000 })));
    const ran = new Map();
    await queue.work((task) => ran.set(task, Date.now()), { untilEmpty: true });
    assert.deepEqual([...ran.keys()], [...times(40, Number), "late"]);
    assert.ok(ran.get("late") - begun >= 1000);
    assert.equal(await kv.count({ prefix: "queue:order:" }), 0);
  });

  test("a lone worker runs several jobs from one recent scan, until it is stopped", async (t) => {
    let now = performance.now();
    t.mock.method(performance, "now", () => now);
    for (const [jobMs, expected] of [[0, [0, 1]], [101, [0, "urgent"]]]) {
      const [queue, ran, stop] = [kv.queue(`reuse-${jobMs}`), [], new AbortController()];
      await kv.batch(times(3, (number) => queue.item(number, { delayMs: -1000 })));
      const handle = async (task) => {
        if (ran.push(task) === 2) stop.abort();
        else await queue.add("urgent", { delayMs: -60_000 });
        now += jobMs;
      };
      await queue.work(handle, { signal: stop.signal });
      assert.deepEqual(ran, expected);
    }
  });

  test("a job that throws is retried, and then kept as failed", async () => {
    const queue = kv.queue("failing", { attempts: 3, backoffMs: 10 });
    const id = await queue.add("never");
    await queue.add("twice");
    const [ran, errors] = [[], []];
    const handle = (task, { attempt }) => {
      ran.push(`${task} ${attempt}`);
      if (task === "never" || attempt === 1) throw new Error("out of paper");
    };
    await queue.work(handle, { untilEmpty: true, onError: (error) => errors.push(error) });
    assert.deepEqual([ran.sort(), errors.length], [["never 1", "never 2", "never 3", "twice 1", "twice 2"], 4]);
    assert.deepEqual(await all(queue.failed()), [[`queue:failing:failed:${id}`, { task: "never", attempts: 3, error: "Error: out of paper" }]]);
  });

  test("the job of a worker that died is free after its lease, and counts an attempt", async () => {
    const queue = kv.queue("died", { attempts: 2 });
    const [once, twice] = [queue.item("once"), queue.item("twice")];
    await kv.batch([once, twice, { key: `queue:died:active:${once.key.slice(-32)}`, value: "held", ttl: 1 }]);
    for (const { key } of [once, twice, twice]) await kv.touch(key, null);
    const ran = [];
    await queue.work((task, { attempt }) => ran.push([task, attempt]), { untilEmpty: true, onError() {} });
    assert.deepEqual([ran, (await all(queue.failed())).map(([, { task }]) => task)], [[["once", 2]], ["twice"]]);
  });

  test("a job behind many that others have is found", async () => {
    const queue = kv.queue("busy");
    const held = times(50, () => queue.item("held"));
    await kv.batch([...held, ...held.map(({ key }) => ({ key: `queue:busy:active:${key.slice(-32)}`, value: "held" }))]);
    await queue.add("free");
    const stop = new AbortController();
    await queue.work((task) => stop.abort(task), { signal: stop.signal });
    assert.equal(stop.signal.reason, "free");
  });

  test("hits around the end of a minute are not allowed twice, nor concurrent ones", async () => {
    const limiter = kv.limiter("edge", { limit: 3, windowMs: 60_000 });
    const { now } = Date;
    const seen = [];
    try {
      for (const second of [30, 59, 59, 59, 61, 61, 95, 96, 96, 120, 120, 120]) {
        Date.now = () => (6000 + second) * 1000;
        const { allowed, remaining, retryAfterMs } = await limiter.hit(7);
        seen.push(allowed ? remaining : -retryAfterMs / 1000);
      }
      assert.equal((await Promise.all(times(30, () => limiter.hit("burst")))).filter(({ allowed }) => allowed).length, 3);
    } finally {
      Date.now = now;
    }
    assert.deepEqual(seen, [2, 1, 0, -37, -35, -35, -1, 0, -24, 1, 0, -42]);
  });

  test("a cached value is computed once", async () => {
    const compute = async () => (await kv.increment("computed")).value;
    assert.deepEqual(await Promise.all(times(6, () => kv.cached("report", { ttl: 600 }, compute))), [1, 1, 1, 1, 1, 1]);
  });

  test("a live list has the order of the server, follows changes, and stops", async () => {
    await kv.putMany({ "🎉": 1, "\uff5e": 2, b: 3 }, { prefix: "live/" });
    let shown;
    const stop = kv.live("live/", (entries) => (shown = entries.map(({ key, value }) => [key, value])));
    try {
      await eventually("the entries", () => shown);
      await kv.batch([{ key: "live/a", value: 4 }, { key: "live/b", delete: true }]);
      await eventually("the change", () => shown[0][0] === "live/a");
      assert.deepEqual(shown, await all(kv.list({ prefix: "live/" })));
    } finally {
      // Or this process would not end.
      stop();
    }
  });

  test("more values than a batch takes are stored, counted and deleted", async () => {
    assert.equal(await kv.putMany(times(10_050, (number) => [number, number]), { prefix: "many/" }), 10_050);
    await kv.put("many", "stays");
    assert.deepEqual([await kv.count({ prefix: "many/" }), await kv.count({ prefix: "many/", contains: "1004" })], [10_050, 11]);
    assert.deepEqual([await kv.deletePrefix("many/"), await kv.count({ prefix: "many" })], [10_050, 1]);
    for (const prefix of ["", undefined]) await assert.rejects(kv.deletePrefix(prefix), /must be a non-empty string/);
    const large = "x".repeat(600_000);
    await assert.rejects(kv.putMany({ a: large, b: large, ["c".repeat(300)]: large }), { stored: 2 });
  });

  test("a token reads here, writes there, and signs links", async () => {
    const grants = [{ rights: ["read"], prefixes: ["team/"] }, { rights: ["write"], prefixes: ["team/ada/"] }];
    const { token, expiresAt } = await kv.createToken("ada", { grants, ttl: 3600 });
    const ada = new KvStore(server.url, { token });
    assert.deepEqual(await ada.access(), { name: "ada", tokenRequired: true, grants, expiresAt });
    assert.deepEqual((await kv.tokens()).map(({ name, token }) => [name, token]), [["ada", undefined]]);
    await assert.rejects(ada.put("team/bob/1", 1), { status: 403, message: /team\/ada\// });
    for (const key of ["team/ada/o'brien +ü?", "team/ada/o'//.."]) {
      await ada.put(key, "text");
      const answer = await fetch(await ada.link(key, { filename: "a.txt", ttl: 60 }));
      assert.deepEqual([await answer.text(), answer.headers.get("Content-Disposition").includes("a.txt")], ["text", true]);
    }
    assert.equal((await (await fetch(await ada.changesLink({ prefix: "team/ada/o'", initial: true }))).json()).changes.length, 2);
    assert.deepEqual([await kv.revokeToken("ada"), await kv.revokeToken("ada")], [true, false]);
  });

  test("half a character is named in a key, and text that only resembles it is stored", async () => {
    const half = "Party 🎉".slice(0, 7);
    await kv.batch([{ key: "half", value: { whole: "🎉", text: "\\ud83c \\\\udf89" } }]);
    assert.deepEqual((await kv.get("half")).value, { whole: "🎉", text: "\\ud83c \\\\udf89" });
    const calls = [kv.put(half, 1), kv.getMany([half]), kv.batch([{ key: half, value: 1 }]), kv.count({ prefix: half }), kv.deletePrefix(half)];
    await Promise.all(calls.map((call) => assert.rejects(call, { name: "TypeError", message: /unpaired surrogate/ })));
  });

  test("a relative URL is refused by the first call outside a page, not by the constructor", async () => {
    await assert.rejects(new KvStore("/").get("k"), { name: "TypeError", message: /not a valid server URL/ });
  });
});
