// An Express site with sessions and a rate limiter, and its visitors.

import { once } from "node:events";
import { atRate, library, log, violation } from "./load.mjs";

const VISITORS = 500;
const SESSION_SECONDS = 300;

async function serve(url) {
  const sessions = library("redis").createClient({ url });
  const limits = new (library("ioredis"))(url);
  sessions.on("error", (error) => log(`node-redis: ${error}`));
  limits.on("error", (error) => log(`ioredis: ${error}`));
  await sessions.connect();
  const { RedisStore } = library("connect-redis");
  const { RateLimiterRedis } = library("rate-limiter-flexible");
  const limiter = new RateLimiterRedis({ storeClient: limits, points: 100, duration: 60 });
  const store = new RedisStore({ client: sessions, ttl: SESSION_SECONDS });

  const site = library("express")();
  site.use(library("express-session")({ store, secret: "soak", resave: false, saveUninitialized: false }));
  site.get("/", async ({ session }, response, next) => {
    await limiter.consume(session.id);
    session.views = (session.views ?? 0) + 1;
    session.save((error) => (error ? next(error) : response.json(session.views)));
  });
  site.use((error, _request, response, _next) => response.headersSent || response.status(500).send(String(error)));
  const server = site.listen(0, "127.0.0.1");
  await once(server, "listening");
  return `http://127.0.0.1:${server.address().port}/`;
}

export async function pageViews(url) {
  const page = await serve(url);
  // A visitor leaves this queue during a request, because concurrent requests would race for the session.
  const idle = [];
  await atRate("page views", 20, async (number) => {
    const visitor = idle.length < VISITORS ? { cookie: "", views: 0 } : idle.shift();
    const response = await fetch(page, { headers: { cookie: visitor.cookie } });
    if (!response.ok) throw new Error(await response.text());
    const views = await response.json();
    if (views !== visitor.views + 1) violation(`a session counted view ${views} after ${visitor.views}`);
    const cookie = response.headers.get("set-cookie")?.split(";")[0] ?? visitor.cookie;
    // Some visitors never return, so their sessions expire.
    if (number % 11 !== 0) idle.push({ cookie, views });
  });
}
