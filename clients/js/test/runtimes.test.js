/** What combining must not change in a program: the context of each call, and the order in which calls leave. */

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { readFileSync } from "node:fs";
import http from "node:http";
import { after, before, describe, test } from "node:test";

import * as standard from "../kvstore.js";
import { bypassesProxy } from "../no-proxy.js";
import * as node from "../node.js";
import { Server } from "./servers.js";

const caller = new AsyncLocalStorage();
let server;

/** Records each request of `node:http`, with the context in which it is sent. */
function spy(t) {
  const sent = [];
  const { end } = http.OutgoingMessage.prototype;
  t.mock.method(http.OutgoingMessage.prototype, "end", function (body) {
    sent.push([caller.getStore(), this.path.replace("/kv-store/v1/", "") + (body ?? "")]);
    return end.call(this, body);
  });
  return sent;
}

describe("runtimes", () => {
  before(async () => (server = await Server.start({ KVSTORE_TOKEN: "a-token-of-20-letters" })));
  after(() => server.end());
  const connect = (options) => new node.KvStore(server.url, { token: "a-token-of-20-letters", ...options });

  test("a custom fetch sends each call with the token of its own caller", async () => {
    const tokens = {};
    for (const name of ["ada", "bob"]) tokens[name] = (await connect().createToken(name, { rights: ["read", "write"], prefixes: [name] })).token;
    const withToken = (url, init) => fetch(url, { ...init, headers: { ...init.headers, Authorization: `Bearer ${tokens[caller.getStore()]}` } });

    for (const { KvStore } of [node, standard]) {
      const kv = new KvStore(server.url, { fetch: withToken });
      for (const call of [() => kv.put("ada", 1), () => kv.get("ada"), () => kv.exists("ada")]) {
        const [own, other] = await Promise.allSettled(["ada", "bob"].map((name) => caller.run(name, call)));
        assert.deepEqual([own.status, other.reason?.status], ["fulfilled", 403], `${call}`);
      }
    }
  });

  test("a repeat runs in the context of its caller", async (t) => {
    const sent = spy(t);
    for (const method of ["get", "delete"]) {
      // The shared request fails, because the token is wrong.
      const kv = connect({ token: "wrong" });
      sent.length = 0;
      await Promise.allSettled(["ada", "bob"].map((name) => caller.run(name, () => kv[method](name))));
      assert.deepEqual(sent.slice(1), [["ada", "kv/ada/"], ["bob", "kv/bob/"]]);
    }
  });

  test("no call is overtaken by a later one", async (t) => {
    const kv = connect();
    const sent = spy(t);
    const calls = {
      gets: () => kv.get("gets"),
      puts: () => kv.put("puts", 1),
      reads: () => kv.getMany(["reads"]),
      redis: () => kv.redis(["GET", "redis"]),
      large: () => kv.put("large", "x".repeat(10_000)),
    };
    const all = Object.keys(calls);
    const orders = all.flatMap((a) => all.flatMap((b) => all.map((c) => [a, b, c]))).filter((names) => new Set(names).size === 3);

    for (const names of orders) {
      for (const copies of [1, 2]) {
        sent.length = 0;
        await Promise.all(names.flatMap((name) => Array.from({ length: copies }, calls[name])));
        const order = new Set(sent.map(([, request]) => names.find((name) => request.includes(name))));
        assert.deepEqual([...order], names, `${copies} of each: ${names} left as ${[...order]}`);
      }
    }
  });

  test("a call that travels alone is not overtaken by a later one that could join an earlier list", async (t) => {
    const kv = connect();
    const sent = spy(t);
    await Promise.all([kv.delete("early"), kv.redis(["PING"]), kv.delete("late")]);
    assert.deepEqual(sent.map(([, request]) => request), ["kv/early/", 'redis/["PING"]', "kv/late/"]);
  });

  test("the release of a lease does not overtake a write of its work", async (t) => {
    const kv = connect();
    const sent = spy(t);
    let write;
    await kv.lease("lock", {}, () => void (write = kv.delete("result")));
    await write;
    assert.deepEqual(sent.slice(1).map(([, request]) => request), ["kv/result/", "kv/lock/"]);
  });

  test("a waiter for a lease starts with short pauses", async (t) => {
    const problem = (code, status) => Response.json({ type: `urn:kvstore:problem:${code}`, detail: code }, { status });
    const fetch = async (_, { method }) => (method === "PUT" ? problem("precondition-failed", 412) : problem("key-not-found", 404));
    const { setTimeout } = globalThis;

    for (const method of ["lease", "cached"]) {
      const stop = new AbortController();
      const pauses = [];
      const timers = t.mock.method(globalThis, "setTimeout", (callback, ms) => {
        if (ms > 1000) return setTimeout(callback, ms);
        if (pauses.push(ms) === 30) stop.abort();
        return setTimeout(callback);
      });
      await assert.rejects(connect({ fetch })[method]("k", { waitMs: 3_600_000, signal: stop.signal }, assert.fail), { name: "AbortError" });
      timers.mock.restore();
      assert.ok(pauses[0] + pauses[1] + pauses[2] + pauses[3] < 80 && Math.max(...pauses) > 200, `${pauses}`);
    }
  });

  test("NO_PROXY follows the table that all clients share", () => {
    for (const { no_proxy, direct, proxied } of JSON.parse(readFileSync(new URL("../../tests/no_proxy.json", import.meta.url)))) {
      const bypassing = [...direct, ...proxied].filter((host) => bypassesProxy(new URL(`https://${host}`), no_proxy));
      assert.deepEqual(bypassing, direct, no_proxy);
    }
  });
});
