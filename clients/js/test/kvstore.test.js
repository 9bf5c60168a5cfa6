/** What cases can't say: repeats, restarts, leases, time limits, and mistakes of a caller. */

import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";

import { ConditionFailed, KvError, KvStore, LeaseLost } from "../kvstore.js";
import { Server, cuttingProxy, eventually, scripted } from "./servers.js";

const TOKEN = "a-token-of-20-letters";
let server, kv;

describe("the client", () => {
  before(async () => {
    server = await Server.start({ KVSTORE_TOKEN: TOKEN });
    kv = new KvStore(server.url, { token: TOKEN });
  });
  after(() => server.end());

  test("a write whose answer is lost takes effect once", async () => {
    const proxy = await cuttingProxy(server.url);
    const through = new KvStore(`${proxy.url}/db/`, { token: TOKEN });
    assert.equal((await through.increment("lost/count")).value, 1);
    assert.equal((await through.put("lost/made", "x", { ifAbsent: true })).value, "x");
    await through.put("lost/document", { a: 1 });
    assert.deepEqual((await through.merge("lost/document", { b: 2 })).value, { a: 1, b: 2 });
    assert.equal(await through.delete("lost/made"), true);
    assert.equal((await kv.get("lost/document")).version, 2);
    proxy.end();
  });

  test("a server that asks to wait is asked again, under the same idempotency key", async () => {
    const busy = { type: "urn:kvstore:problem:overloaded", detail: "Busy.", outcome: "not_applied" };
    const mock = await scripted([
      [503, { "Retry-After": "1" }, busy],
      [204, {}, undefined],
    ]);
    const begun = performance.now();
    assert.equal(await new KvStore(mock.url).delete("k"), true);
    assert.ok(performance.now() - begun >= 1000, "it did not wait for a second");
    const [first, second] = mock.requests.map(({ headers }) => headers["idempotency-key"]);
    assert.match(first, /^[0-9a-f]{32}$/);
    assert.equal(first, second);
    mock.end();
  });

  test("a token that may write and not read is told of conditions, and of no values", async () => {
    const body = JSON.stringify({ name: "writer", rights: ["write"] });
    const headers = { Authorization: `Bearer ${TOKEN}`, "Content-Type": "application/json" };
    const { token } = await (await fetch(`${server.url}/kv-store/v1/tokens/`, { method: "POST", headers, body })).json();
    const writer = new KvStore(server.url, { token });
    await writer.put("written", { a: 1 });
    const failed = await writer.put("written", 2, { ifAbsent: true }).catch((error) => error);
    assert.deepEqual([failed instanceof ConditionFailed, failed.entry], [true, undefined]);
    const merged = await writer.merge("written", { b: 2 });
    assert.deepEqual([merged.version, merged.value], [2, undefined]);
    assert.equal((await writer.batch([{ key: "written", merge: { c: 3 } }]))[0].version, 3);
  });

  test("an outcome that was unknown once stays so", async () => {
    const problem = (outcome) => ({ type: "urn:kvstore:problem:unavailable", detail: "Away.", outcome });
    const mock = await scripted([
      [504, {}, problem("unknown")],
      [503, {}, problem("not_applied")],
    ]);
    const error = await new KvStore(mock.url, { retries: 1 }).put("k", 1).catch((error) => error);
    assert.deepEqual([error.status, error.outcome, error.detail], [503, "unknown", "Away."]);
    mock.end();
  });

  test("a call ends with its time, and with its signal", async () => {
    const mock = await scripted([null, null]);
    const silent = new KvStore(mock.url);
    const late = await silent.put("k", 1, { timeoutMs: 50 }).catch((error) => error);
    assert.deepEqual([late.name, late.code, late.outcome], ["KvError", "timeout", "unknown"]);
    const controller = new AbortController();
    const call = silent.get("k", { signal: controller.signal });
    await eventually("the request", () => mock.requests.length === 2);
    controller.abort(new Error("enough"));
    await assert.rejects(call, /enough/);
    await assert.rejects(silent.get("k", { signal: controller.signal }), /enough/);
    mock.end();
  });

  test("a watch outlives a restart, and goes on from its cursor", async () => {
    const restarted = await Server.start();
    const local = new KvStore(restarted.url);
    const watch = local.watch({ prefix: "w/" });
    const changes = watch[Symbol.asyncIterator]();
    let next = changes.next();
    // The watch begins once the server has its first request.
    await eventually("the cursor", () => watch.cursor);
    await local.put("w/1", "before");
    assert.deepEqual([(await next).value.type, (await next).value.entry.value], ["put", "before"]);
    next = changes.next();
    await restarted.kill();
    await restarted.start();
    await local.put("other", "not shown");
    await local.put("w/2", "after");
    assert.equal((await next).value.key, "w/2");
    const { cursor } = watch;
    await changes.return();
    await local.delete("w/1");
    for await (const { type, key, entry } of local.watch({ prefix: "w/", cursor })) {
      assert.deepEqual([type, key, entry], ["delete", "w/1", null]);
      break;
    }
    await restarted.end();
  });

  test("a watch begins with what is there, and goes on with changes", async () => {
    await kv.put("i/1", 1);
    await kv.put("i/2", 2);
    const seen = [];
    for await (const { type, key, entry } of kv.watch({ prefix: "i/", initial: true })) {
      seen.push([type, key, entry?.value]);
      if (type === "current") await kv.delete("i/1");
      if (type === "delete") break;
    }
    const current = ["current", undefined, undefined];
    assert.deepEqual(seen, [["put", "i/1", 1], ["put", "i/2", 2], current, ["delete", "i/1", undefined]]);
  });

  test("a watch says where what it showed does not count any more", async () => {
    const page = (members) => [200, {}, { changes: [], next_cursor: "1-1", ...members }];
    const mock = await scripted([page({ current: true }), page({ current: true }), page({ reset: true }), page({ current: true })]);
    const seen = [];
    for await (const { type } of new KvStore(mock.url).watch({ initial: true })) if (seen.push(type) === 3) break;
    assert.deepEqual(seen, ["current", "reset", "current"]);
    mock.end();
  });

  test("a lease is renewed while its work runs, and is free after it", async () => {
    let token;
    const said = await kv.lease("lease/renewed", { ttl: 1, value: "me" }, async (lease) => {
      token = lease.token;
      const other = await kv.lease("lease/renewed", {}, () => assert.fail("two hold it")).catch((error) => error);
      assert.ok(other instanceof ConditionFailed && other.entry.value === "me", other);
      // A third of a second each: it would have ended by now.
      await eventually("renewals", async () => (await kv.get("lease/renewed")).version > 4);
      assert.equal(lease.signal.aborted, false);
      return "done";
    });
    assert.equal(said, "done");
    assert.equal(await kv.get("lease/renewed"), null);
    await kv.lease("lease/renewed", {}, (lease) => assert.ok(lease.token > token));
  });

  test("a lease waits for its holder", async () => {
    const order = [];
    let release;
    const first = kv.lease("lease/waited", {}, () => new Promise((resolve) => (release = resolve)).then(() => order.push("first")));
    await eventually("the first", () => release);
    const second = kv.lease("lease/waited", { waitMs: 60_000 }, () => order.push("second"));
    release();
    await Promise.all([first, second]);
    assert.deepEqual(order, ["first", "second"]);
  });

  test("work is told that its lease was lost", async () => {
    const work = async ({ signal }) => {
      await kv.delete("lease/lost");
      await eventually("the signal", () => signal.aborted);
    };
    await assert.rejects(kv.lease("lease/lost", { ttl: 1 }, work), LeaseLost);
  });

  test("mistakes are told before anything is sent", async () => {
    const mistakes = [
      [() => kv.get(""), /must be a non-empty string/],
      [() => kv.get(undefined), /must be a non-empty string/],
      [() => kv.put("k", undefined), /got undefined/],
      [() => kv.put("k", { a: [NaN] }), /NaN/],
      [() => kv.put("k", { a: new Map() }), /the Map in a/],
      [() => kv.put("k", kv.get("k")), /the Promise in value/],
      [() => kv.put("k", [new Uint8Array(1)]), /the Uint8Array in 0/],
      [() => kv.put("k", 1, { ifrevision: 1 }), /unknown option ifrevision/],
      [() => kv.put("k", 1, { ifRevision: undefined }), /got undefined/],
      [() => kv.batch([{ key: "k", value: 1, ifRevision: undefined }]), /got undefined/],
      [async () => new KvStore("localhost:8000"), /http:\/\/host:port/],
    ];
    for (const [call, message] of mistakes) await assert.rejects(call, { name: "TypeError", message });
    assert.equal(await kv.get("k"), null);
  });

  test("a wrong URL, a server that is down and a wrong token are told", async () => {
    const page = await scripted([
      [200, {}, "<html>"],
      [404, {}, "<html>"],
      [200, {}, '{"ok": true}'],
    ]);
    const foreign = await new KvStore(page.url)
      .list()
      .next()
      .catch((error) => error);
    assert.match(foreign.message, /not a kvstore response; check the URL/);
    const nothing = await new KvStore(page.url).get("k").catch((error) => error);
    assert.deepEqual([nothing.status, nothing.code], [404, "bad-answer"]);
    assert.equal((await new KvStore(page.url).get("k").catch((error) => error)).code, "bad-answer");
    page.end();
    const ended = await scripted([]);
    ended.end();
    const down = await new KvStore(ended.url, { retries: 1 }).put("k", 1).catch((error) => error);
    assert.deepEqual([down instanceof KvError, down.code, down.outcome], [true, "unreachable", "not_applied"]);
    const refused = await new KvStore(server.url).get("k").catch((error) => error);
    assert.deepEqual([refused.status, refused.code], [401, "unauthorized"]);
  });
});
