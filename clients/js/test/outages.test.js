/** A server that is away, busy or not trusted. */

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

import { KvStore } from "../kvstore.js";
import { DEADLINE_MS, Server, cuttingProxy, eventually, scripted } from "./servers.js";

const TOKEN = "a-token-of-20-letters";
const OUTAGE_MS = 10_000;

const page = (changes, more) => [200, {}, { changes, next_cursor: "1", ...more }];
const change = (type, key, revision) => ({ type, key, revision, version: 1, value: revision });

/** Runs a test with a server or a mock, and ends that also where the test fails. */
const using = (start, run) => async () => {
  const server = await start();
  try {
    await run(server);
  } finally {
    await server.end();
  }
};
const withToken = () => Server.start({ KVSTORE_TOKEN: TOKEN });

/** A client whose requests get these answers, or errors, and the times at which it sent them. */
function answered(answers, options) {
  const sent = [];
  const fetch = async (url, init) => {
    const answer = answers[Math.min(sent.push({ at: performance.now(), url, init }), answers.length) - 1];
    if (answer instanceof Error) throw answer;
    return new Response(JSON.stringify(answer[2]), { status: answer[0], headers: answer[1] });
  };
  return { kv: new KvStore("http://127.0.0.1:1", { fetch, ...options }), sent };
}

describe("outages", { concurrency: true }, () => {
  test("a Redis command is retried only if it was not applied", async () => {
    for (const unknown of [[504, {}, { outcome: "unknown" }], [502], new Error("connection reset")]) {
      const { kv, sent } = answered([[503, {}, { outcome: "not_applied" }], unknown, [200, {}, { result: 2 }]]);
      await assert.rejects(kv.redis(["INCR", "n"]), { outcome: "unknown" });
      assert.equal(sent.length, 2);
    }
  });

  test("a watch waits as long as it is asked to, and never comes back without a pause", async () => {
    const dates = { "Retry-After": "Thu, 01 Jan 2026 00:00:01 GMT", Date: "Thu, 01 Jan 2026 00:00:00 GMT" };
    const answers = [page([]), [503, { "Retry-After": "1" }], [503, dates], [502], page([]), page([]), page([change("put", "k", 1)])];
    const { kv, sent } = answered(answers);
    for await (const _ of kv.watch({ timeoutMs: 900, retries: 0 })) break;
    const pauses = sent.slice(1).map(({ at }, before) => at - sent[before].at);
    assert.ok(pauses[1] > 1000 && pauses[2] > 1000 && pauses[3] > 150 && pauses[5] > 150, `${pauses}`);
  });

  test("a pause of years does not overflow the timer, and a signal ends it", async () => {
    const { kv, sent } = answered([[503, { "Retry-After": "99999999" }]]);
    await assert.rejects(kv.watch({ signal: AbortSignal.timeout(300) })[Symbol.asyncIterator]().next(), { name: "TimeoutError" });
    assert.equal(sent.length, 1);
  });

  test("a 429 uses up no retry, and a number of retries holds", async () => {
    const { kv, sent } = answered([[429], [429], [503], [429], [503], [429]], { retries: 1 });
    await assert.rejects(kv.get("k"), { status: 503 });
    await assert.rejects(kv.get("k", { retries: 0 }), { status: 429 });
    assert.equal(sent.length, 6);
  });

  test("a name that is not found is retried, and was not applied", async () => {
    const { kv, sent } = answered([new TypeError("fetch failed", { cause: { code: "ENOTFOUND" } })], { retries: 1 });
    await assert.rejects(kv.put("k", 1), { code: "unreachable", outcome: "not_applied" });
    assert.equal(sent.length, 2);
  });

  test("a server's fetch keeps no answer, and the errors of Next.js pass", async () => {
    const dynamic = Object.assign(new Error("Dynamic server usage"), { digest: "DYNAMIC_SERVER_USAGE" });
    const { kv, sent } = answered([dynamic]);
    await assert.rejects(kv.get("k"), (error) => error === dynamic);
    assert.deepEqual([sent.length, sent[0].init.cache], [1, "no-store"]);
  });

  test("a watch shows no change twice, and loses none between loops", async () => {
    const first = page([change("put", "a", 9), change("put", "b", 3), change("delete", "a", 7)]);
    const watch = answered([first, page([change("put", "a", 9), change("expire", "b", 3)], { current: true })]).kv.watch({ initial: true });
    const seen = [];
    while (seen.length < 4) {
      for await (const { type, key = "" } of watch) {
        seen.push(`${type} ${key}`);
        break;
      }
    }
    assert.deepEqual(seen, ["put a", "put b", "expire b", "current "]);
  });

  test("a live list shows nothing between a reset and its end, and reports errors", async () => {
    const [a, b, c] = ["a", "b", "c"].map((key, at) => [change("put", key, at)]);
    const away = [503, { "Retry-After": "0.1" }];
    const { kv } = answered([page(a, { current: true }), away, page([]), page(c, { reset: true }), page(b, { current: true }), [403]], { retries: 0 });
    const seen = [];
    kv.live("", (entries) => seen.push(entries.map(({ key }) => key).join("")), { onError: ({ status }) => seen.push(status) });
    await eventually("the last error", () => seen.includes(403));
    assert.deepEqual(seen, ["a", 503, "a", "bc", 403]);
  });

  test("a worker reports an error of the store, and goes on", async () => {
    const { kv, sent } = answered([[500], [200, {}, { results: [] }]]);
    const [stop, errors] = [new AbortController(), []];
    const worker = kv.queue("q").work(assert.fail, { signal: stop.signal, onError: ({ status }) => errors.push(status) });
    await eventually("a scan after the error", () => sent.length > 1);
    stop.abort();
    await worker;
    assert.deepEqual(errors, [500]);
  });

  test(
    "calls beyond the rate of a token all succeed",
    using(withToken, async ({ url }) => {
      const { token } = await new KvStore(url, { token: TOKEN }).createToken("limited", { rights: ["read", "write"], requestsPerSecond: 5 });
      const kv = new KvStore(url, { token, retries: 1, timeoutMs: DEADLINE_MS });
      await Promise.all(Array.from({ length: 16 }, (_, number) => kv.put(`limited:${number}`, number)));
      assert.equal(await kv.count(), 16);
    }),
  );

  test(
    "after a lost answer a token is not asked for again, and a lease that has ended is taken again",
    using(withToken, async ({ url }) => {
      const direct = new KvStore(url, { token: TOKEN });
      const run = using(
        () => cuttingProxy(url),
        async (proxy) => {
          const through = new KvStore(`${proxy.url}/db`, { token: TOKEN });
          await assert.rejects(through.createToken("lost", { rights: ["read"] }), { code: "unreachable", outcome: "unknown" });
        },
      );
      await run();
      let requests = 0;
      const late = async (...request) => {
        const answer = await fetch(...request);
        if (requests++ === 0) await eventually("the end of the lease", async () => !(await direct.get("late")));
        return answer;
      };
      assert.ok(await new KvStore(url, { token: TOKEN, fetch: late }).lease("late", { ttl: 3 }, () => direct.get("late")));
    }),
  );

  test(
    "a certificate that is not trusted is final, and NODE_EXTRA_CA_CERTS names it",
    using(
      () => Server.start({}, ["--tls-self-signed"]),
      async ({ url, data }) => {
        const refused = { code: "unreachable", outcome: "not_applied", isRetryable: false, message: /NODE_EXTRA_CA_CERTS/ };
        await assert.rejects(new KvStore(url).put("k", 1), refused);
        assert.equal(await counted(url, { NODE_EXTRA_CA_CERTS: `${data}/tls/cert.pem` }), "1\n");
      },
    ),
  );

  test(
    "loopback is not asked for through a proxy",
    using(Server.start, async ({ url }) => {
      const proxy = await scripted([]);
      proxy.end();
      assert.equal(await counted(url, { NODE_USE_ENV_PROXY: "1", HTTP_PROXY: proxy.url }), "1\n");
    }),
  );

  test(
    "workers, watches and calls outlive a restart of ten seconds, and do nothing twice",
    using(Server.start, async (server) => {
      const kv = new KvStore(server.url, { timeoutMs: DEADLINE_MS });
      const queue = kv.queue("restart", { leaseTtl: 60 });
      await kv.batch(Array.from({ length: 20 }, (_, number) => queue.item(number)));
      const [ran, watched, errors] = [[], [], []];
      let [isKilled, listed] = [false, []];
      const handle = async (number) => {
        ran.push(number);
        // Three jobs end while the server is away.
        if (number >= 5) await eventually("the kill", () => isKilled);
        await kv.increment(`done:${number}`);
      };
      const follow = async () => {
        for await (const { type, key } of kv.watch({ prefix: "done:", initial: true })) if (type === "put" && watched.push(key) === 21) return;
      };
      const stop = kv.live("done:", (entries) => (listed = entries));
      const running = [follow(), ...[1, 2, 3].map(() => queue.work(handle, { untilEmpty: true, onError: (error) => errors.push(error) }))];
      await eventually("three jobs under way", () => ran.filter((number) => number >= 5).length === 3);
      await server.kill();
      isKilled = true;
      running.push(kv.increment("done:call"));
      await sleep(OUTAGE_MS);
      await server.start();
      await Promise.all([...running, eventually("the live list", () => listed.length === 21)]).finally(stop);
      assert.deepEqual([ran.length, new Set(ran).size, new Set(watched).size, errors], [20, 20, 21, []]);
      assert.deepEqual(new Set(listed.map(({ value }) => value)), new Set([1]));
    }),
  );
});

/** What a process with these variables prints of an increment. */
async function counted(url, env) {
  const program = `import { KvStore } from "${new URL("../kvstore.js", import.meta.url)}";
    console.log((await new KvStore("${url}", { retries: 0 }).increment("k")).value);`;
  return (await promisify(execFile)(process.execPath, ["--input-type=module", "-e", program], { env })).stdout;
}
