// Runs Upstash's JavaScript libraries against the server in UPSTASH_REDIS_REST_URL.

import assert from "node:assert/strict";
import { test } from "node:test";

import { Ratelimit } from "@upstash/ratelimit";
import { Redis } from "@upstash/redis";

for (const options of [{}, { responseEncoding: "base64", enableAutoPipelining: false }]) {
  test(`@upstash/redis with ${JSON.stringify(options)}`, async () => {
    const redis = Redis.fromEnv(options);
    assert.equal(await redis.flushdb(), "OK");
    await redis.mset({ user: { name: "Zoë" }, flag: true, state: "OK" });
    assert.deepEqual(await redis.mget("user", "flag", "state", "none"), [{ name: "Zoë" }, true, "OK", null]);
    await redis.hset("hash", { a: 1, b: "two" });
    assert.deepEqual(await redis.hgetall("hash"), { a: 1, b: "two" });
    await redis.zadd("scores", { member: "ada", score: 1.5 }, { member: "bob", score: 1 });
    assert.deepEqual(await redis.zrange("scores", 0, 0, { rev: true, withScores: true }), ["ada", 1.5]);
    await redis.xadd("events", "1-1", { state: "paid" });
    assert.deepEqual(await redis.xrange("events", "-", "+"), { "1-1": { state: "paid" } });
    assert.deepEqual(await redis.scan(0, { match: "sc*" }), ["0", ["scores"]]);
    for (const batch of [redis.pipeline(), redis.multi()]) {
      assert.deepEqual(await batch.set("count", 1).incr("count").exec(), ["OK", 2]);
    }
    await redis.scriptFlush();
    assert.equal(await redis.createScript("return ARGV[1]").exec([], ["echo"]), "echo");
    await assert.rejects(redis.incr("scores"), /WRONGTYPE/);
    await assert.rejects(new Redis({ url: process.env.UPSTASH_REDIS_REST_URL, token: "wrong" }).ping(), /token is unknown/);
  });
}

for (const prefix of ["fixedWindow", "slidingWindow", "tokenBucket"]) {
  test(`@upstash/ratelimit with ${prefix}`, async () => {
    // The window is so long that it cannot end during the test. A timeout would allow the request.
    const limiter = Ratelimit[prefix](3, "36500 d", 3);
    const limit = new Ratelimit({ redis: Redis.fromEnv(), limiter, prefix, timeout: 0, analytics: true });
    const results = await Promise.all(Array.from({ length: 10 }, () => limit.limit("ada")));
    await Promise.all(results.map(({ pending }) => pending));
    assert.equal(results.filter(({ success }) => success).length, 3);
    assert.equal((await limit.getRemaining("ada")).remaining, 0);
    await limit.resetUsedTokens("ada");
    assert.equal((await limit.limit("ada")).remaining, 2);
  });
}
