/** What is specific to JavaScript or to one of its entry points. `clients/tests` has the rules that all clients share. */

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { subscribe, unsubscribe } from "node:diagnostics_channel";
import { getEventListeners, once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:net";
import { after, before, describe, test } from "node:test";
import { promisify } from "node:util";

import * as standard from "../kvstore.js";
import * as node from "../node.js";
import { REQUESTS_MAX, Slots } from "../slots.js";
import { Server } from "./servers.js";

let server, kv;

/** Returns what a process prints of an expression. The process must exit without closing its client. */
async function printed(url, expression, env = {}) {
  const program = `import { KvStore } from "${new URL("../node.js", import.meta.url)}";
    const kv = new KvStore("${url}", { retries: 0 });
    console.log(await ${expression});`;
  return (await promisify(execFile)(process.execPath, ["--input-type=module", "-e", program], { env })).stdout.trim();
}

describe("the entry points", () => {
  before(async () => {
    server = await Server.start();
    kv = new node.KvStore(server.url);
  });
  after(() => server.end());

  test("both export the same classes", () => {
    assert.deepEqual({ ...node, KvStore: null }, { ...standard, KvStore: null });
    assert.ok(node.KvStore.fromEnv() instanceof node.KvStore && kv instanceof standard.KvStore);
  });

  test("a get does not share the fate of one that was canceled in the same iteration", async () => {
    const controller = new AbortController();
    const canceled = assert.rejects(kv.get("none", { signal: controller.signal }), { name: "AbortError" });
    controller.abort();
    assert.deepEqual(await Promise.all([kv.get("none"), canceled]), [null, undefined]);
  });

  test("an idle client sends a get at once, and a busy one combines the gets of separate callbacks", async () => {
    const paths = [];
    const record = ({ request }) => paths.push(request.path.replace("/kv-store/v1/", ""));
    const later = (key) => new Promise((resolve) => setImmediate(() => resolve(kv.get(key))));

    subscribe("http.client.request.created", record);
    await Promise.all(["a", "b", "c"].map(later));
    await Promise.all([kv.get("a"), Promise.resolve().then(() => kv.get("b"))]);
    unsubscribe("http.client.request.created", record);
    assert.deepEqual(paths, ["kv/a/", "read/?snapshot=false", "read/?snapshot=false"]);
  });

  test("a custom fetch replaces node:http", async () => {
    const fetch = async () => new Response('{"result": "Y3VzdG9t"}');
    assert.equal(await new node.KvStore(server.url, { fetch }).redis(["PING"]), "custom");
  });

  test("a failed handshake is final, and NODE_EXTRA_CA_CERTS names a certificate", async () => {
    const secure = await Server.start({}, ["--tls-self-signed"]);
    try {
      for (const url of [secure.url, server.url.replace("http", "https")]) {
        await assert.rejects(new node.KvStore(url).put("k", 1), { outcome: "not_applied", isRetryable: false });
      }
      assert.equal(await printed(secure.url, "kv.count()", { NODE_EXTRA_CA_CERTS: `${secure.data}/tls/cert.pem` }), "0");
    } finally {
      await secure.end();
    }
  });

  test("only a remote server is reached through a proxy", async () => {
    const greetings = [];
    const proxy = createServer((socket) => socket.once("data", (data) => (greetings.push(`${data}`), socket.end("HTTP/1.1 403 No\r\n\r\n"))));
    await once(proxy.listen(0, "127.0.0.1").unref(), "listening");
    const env = { NODE_USE_ENV_PROXY: "1", HTTP_PROXY: `http://127.0.0.1:${proxy.address().port}` };
    assert.equal(await printed(server.url, "kv.get('none')", env), "null");
    await assert.rejects(printed("http://store.invalid", "kv.get('none')", env));
    assert.match(greetings[0], /store\.invalid/);
  });

  test("a proxy that the program sets or removes applies from then on", async () => {
    let greetings;
    const proxy = createServer((socket) => socket.once("data", (data) => (greetings.push(`${data}`), socket.end("HTTP/1.1 403 No\r\n\r\n"))));
    await once(proxy.listen(0, "127.0.0.1").unref(), "listening");
    const address = `http://127.0.0.1:${proxy.address().port}`;
    const set = (variables) => `process.getBuiltinModule("http").setGlobalProxyFromEnv(${JSON.stringify(variables)})`;
    // A direct request ends with the lookup, so no name server is asked.
    const failLookups = `process.getBuiltinModule("dns").lookup = (name, options, done) => done(new Error("direct"))`;
    const get = "await kv.get('none').catch(() => {})";
    const bypassed = { NODE_USE_ENV_PROXY: "1", HTTP_PROXY: address, NO_PROXY: "*" };

    const cases = [
      ["http://store.invalid", [set({ HTTP_PROXY: address }), get], 1],
      ["https://store.invalid", [set({ HTTPS_PROXY: address }), get], 1],
      ["http://store.invalid", [get, set({ HTTP_PROXY: address }), get], 1],
      ["http://store.invalid", [`globalThis.restore = ${set({ HTTP_PROXY: address })}`, get, "restore()", get], 1],
      ["http://store.invalid", [set({ HTTP_PROXY: address, NO_PROXY: "other" }), get], 1, bypassed],
      ["http://store.invalid", [set({ HTTP_PROXY: address, NO_PROXY: "invalid" }), get], 0],
      ["https://store.invalid", [set({ HTTP_PROXY: address }), get], 0],
      [server.url, [set({ HTTP_PROXY: address }), get], 0],
    ];
    for (const [url, steps, count, env] of cases) {
      greetings = [];
      await printed(url, `(${failLookups}, ${steps})`, env);
      assert.equal(greetings.length, count, `${url}: ${steps}`);
    }
  });

  test("a proxy's unusual response is read, and a truncated one is not", async (t) => {
    let reply;
    const proxy = createServer((socket) => socket.once("data", () => socket.end(reply)));
    await once(proxy.listen(0, "127.0.0.1"), "listening");
    t.after(() => proxy.close());

    for (const [name, response] of Object.entries(JSON.parse(readFileSync(new URL("../../tests/responses.json", import.meta.url))))) {
      // The next request must not race with the end of this connection.
      const whole = response.replace("\n", "\nConnection: close\r\n");
      const client = new node.KvStore(`http://127.0.0.1:${proxy.address().port}`, { retries: 0 });
      reply = whole;
      assert.deepEqual(await client.tokens(), [], name);
      reply = whole.slice(0, -5);
      await assert.rejects(client.tokens(), { code: "unreachable" }, name);
    }
  });

  test("large values survive with and without Buffer, and an early refusal is reported", async () => {
    const value = new Uint8Array(100_001).map((_, at) => at);
    const text = "é🎉".repeat(100_000);
    await kv.putMany({ bytes: value, text });
    assert.deepEqual([(await kv.get("bytes")).value, (await kv.get("text")).value], [value, text]);
    await printed(server.url, "(delete globalThis.Buffer, kv.putMany({ copy: (await kv.get('bytes')).value }))");
    assert.deepEqual((await kv.get("copy")).value, value);
    await assert.rejects(kv.put("huge", new Uint8Array(20 << 20)), { code: "too-large" });
  });

  test("queued puts keep their bytes and share one abort listener", async () => {
    const { signal } = new AbortController();
    const reused = Buffer.alloc(2);
    const keys = Array.from({ length: 200 }, (_, at) => `${at}`);
    const puts = keys.map((key) => kv.put(key, reused.fill(255).fill(Number(key), 1), { signal }));
    assert.equal(getEventListeners(signal, "abort").length, 1);
    await Promise.all(puts);
    assert.deepEqual(await Promise.all(keys.map(async (key) => `${(await kv.get(key, { signal })).value[1]}`)), keys);
    assert.equal(getEventListeners(signal, "abort").length, 0);
  });

  test("an argument that would be ignored is refused", async () => {
    const calls = [
      () => kv.count(new URLSearchParams("prefix=a")),
      () => kv.get("k", AbortSignal.abort()),
      () => kv.put("k", 1, new Map([["ifAbsent", true]])),
      () => kv.put("k", 1, { ifRevision: null }),
      () => kv.put("k", 1, { timeoutMs: NaN }),
      () => kv.merge("k", undefined, { ttl: 1 }),
      () => kv.putMany(Promise.resolve({ k: 1 })),
      () => kv.putMany(kv.list()),
      () => kv.getMany(Promise.resolve(["k"])),
      () => kv.batch([{ key: "k", value: "a", contentType: "a/b", content_type: "c/d" }]),
      async () => kv.queue("q").failed({ limit: 1 }),
    ];
    for (const call of calls) await assert.rejects(call, TypeError, `${call}`);
  });

  test("a lease that expires while its work blocks the event loop is lost", async () => {
    const block = () => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1500);
    await assert.rejects(kv.lease("blocked", { ttl: 1 }, block), standard.LeaseLost);
  });

  test("the slot of an abandoned request is reused", () => {
    const slots = new Slots();
    slots.acquire(-Infinity);
    for (let count = 0; count < REQUESTS_MAX; count++) assert.equal(slots.acquire(Infinity).ready, undefined);
    assert.ok(slots.acquire(Infinity).ready);
  });
});
