// Programs from npm that keep their data in Redis, unchanged, against the server at REDIS_URL.

import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";

import KeyvRedis from "@keyv/redis";
import { RedisStore as SessionStore } from "connect-redis";
import { createShardedAdapter } from "@socket.io/redis-adapter";
import express from "express";
import { rateLimit } from "express-rate-limit";
import session from "express-session";
import Redis from "ioredis";
import Keyv from "keyv";
import { RedisStore as LimitStore } from "rate-limit-redis";
import { RateLimiterRedis } from "rate-limiter-flexible";
import { createClient } from "redis";
import Redlock from "redlock";
import { Server as SocketServer } from "socket.io";
import { DataSource, EntitySchema } from "typeorm";
import { createStorage } from "unstorage";
import redisDriver from "unstorage/drivers/redis";

const url = (database) => `${process.env.REDIS_URL}/${database}`;

async function nodeRedis(t, database, options = {}) {
  const client = await createClient({ url: url(database), ...options }).connect();
  t.after(() => client.destroy());
  return client;
}

function ioredis(t, database) {
  const client = new Redis(url(database));
  t.after(() => client.disconnect());
  return client;
}

for (const RESP of [2, 3]) {
  test(`node-redis with RESP${RESP}`, async (t) => {
    const [client, subscriber] = [await nodeRedis(t, RESP, { RESP }), await nodeRedis(t, RESP, { RESP })];
    assert.deepEqual(await client.multi().set("a", "1").incr("a").hSet("h", { f: "v" }).exec(), ["OK", 2, 1]);
    assert.deepEqual({ ...(await client.hGetAll("h")) }, { f: "v" });
    let heard;
    const message = new Promise((resolve) => (heard = resolve));
    await subscriber.subscribe(`news${RESP}`, heard);
    assert.equal(await client.publish(`news${RESP}`, "hello"), 1);
    assert.equal(await message, "hello");
  });
}

test("node-redis with a client-side cache", { timeout: 120_000 }, async (t) => {
  const writer = await nodeRedis(t, 3);
  const client = await nodeRedis(t, 3, { RESP: 3, clientSideCache: {} });
  await writer.set("cached", "old");
  assert.deepEqual([await client.get("cached"), await client.get("cached")], ["old", "old"]);
  assert.equal(client.clientSideCache.stats().hitCount, 1);

  const invalidated = once(client.clientSideCache, "invalidate");
  await writer.set("cached", "new");
  await invalidated;
  assert.equal(await client.get("cached"), "new");
});

test("sessions and a rate limit of an Express application", async (t) => {
  const client = await nodeRedis(t, 1);
  const app = express();
  app.use(rateLimit({ windowMs: 600_000, limit: 3, store: new LimitStore({ sendCommand: (...words) => client.sendCommand(words) }) }));
  app.use(session({ store: new SessionStore({ client }), secret: "test", resave: false, saveUninitialized: false }));
  app.get("/", (request, response) => response.json((request.session.visits = (request.session.visits ?? 0) + 1)));
  const server = app.listen(0, "127.0.0.1");
  t.after(() => server.close().closeAllConnections());
  await once(server, "listening");
  const answers = [];
  let cookie = "";
  while (answers.length < 4) {
    const response = await fetch(`http://127.0.0.1:${server.address().port}/`, { headers: { cookie } });
    cookie ||= response.headers.get("set-cookie").split(";")[0];
    answers.push(response.ok ? await response.json() : response.status);
  }
  assert.deepEqual(answers, [1, 2, 3, 429]);
});

test("Socket.IO with the sharded adapter", { timeout: 120_000 }, async (t) => {
  const clients = await Promise.all([0, 1, 2, 3].map(() => nodeRedis(t, 0)));
  const [first, second] = [0, 2].map((at) => new SocketServer({ adapter: createShardedAdapter(clients[at], clients[at + 1]) }));
  // The adapter does not wait for its subscriptions, but a reply to PING follows their confirmations.
  await Promise.all(clients.map((client) => client.ping()));
  const event = new Promise((resolve) => second.on("news", (...values) => resolve(values)));
  first.serverSideEmit("news", "hello", Buffer.from([0, 255]));
  assert.deepEqual(await event, ["hello", Buffer.from([0, 255])]);
  assert.equal(await first.of("/").adapter.serverCount(), 2);
});

test("rate-limiter-flexible on ioredis", async (t) => {
  const limiter = new RateLimiterRedis({ storeClient: ioredis(t, 4), points: 20, duration: 600 });
  const results = await Promise.allSettled(Array.from({ length: 50 }, () => limiter.consume("ada")));
  assert.equal(results.filter(({ status }) => status === "fulfilled").length, 20);
  assert.equal((await limiter.get("ada")).consumedPoints, 50);
});

test("MONITOR in ioredis", { timeout: 120_000 }, async (t) => {
  const client = ioredis(t, 8);
  await client.ping();
  const monitor = await client.monitor();
  t.after(() => monitor.disconnect());
  const line = once(monitor, "monitor");
  await client.set("a", 'say "hi"');
  const [, words, , database] = await line;
  assert.deepEqual([words, database], [["set", "a", 'say "hi"'], "8"]);
});

test("redlock", async (t) => {
  const redlock = new Redlock([ioredis(t, 5)], { retryCount: 0 });
  const lock = await redlock.lock(["a", "b"], 600_000);
  await assert.rejects(redlock.lock("b", 600_000), { name: "LockError" });
  await (await lock.extend(600_000)).unlock();
  await (await redlock.lock("b", 600_000)).unlock();
});

test("Keyv", async (t) => {
  const keyv = new Keyv(new KeyvRedis(url(6)), { namespace: "n", throwOnErrors: true });
  t.after(() => keyv.disconnect());
  await keyv.setMany([{ key: "a", value: { x: 1 }, ttl: 600_500 }, { key: "b", value: 2 }]);
  assert.deepEqual(await keyv.get(["a", "b", "c"]), [{ x: 1 }, 2, undefined]);
  await keyv.clear();
  assert.equal(await keyv.has("a"), false);
});

test("Unstorage", async (t) => {
  const storage = createStorage({ driver: redisDriver({ url: url(7), base: "app", ttl: 600 }) });
  t.after(() => storage.dispose());
  await storage.setItem("user:1", { name: "Ada" });
  assert.deepEqual([await storage.getKeys(), await storage.getItem("user:1")], [["user:1"], { name: "Ada" }]);
  await storage.clear();
  assert.equal(await storage.hasItem("user:1"), false);
});

// The cache key is the SQL text, which is far longer than a stored key can be.
test("TypeORM's query cache", async (t) => {
  const columns = Object.fromEntries(Array.from({ length: 20 }, (_, at) => [`column${at}`, { type: "text", default: "" }]));
  const User = new EntitySchema({ name: "User", columns: { id: { type: "int", primary: true }, ...columns } });
  const cache = { type: "ioredis", options: url(11), duration: 600_000 };
  const source = await new DataSource({ type: "sqljs", entities: [User], synchronize: true, cache }).initialize();
  t.after(() => source.destroy());
  const users = source.getRepository(User);
  await users.insert({ id: 1 });
  assert.equal((await users.find({ cache: true })).length, 1);
  await users.insert({ id: 2 });
  assert.equal((await users.find({ cache: true })).length, 1, "the second result comes from the cache");
  await source.queryResultCache.clear();
  assert.equal((await users.find({ cache: true })).length, 2);
});
