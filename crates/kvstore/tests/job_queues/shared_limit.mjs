// The rate-limit-redis clients of shared_limit.py. Prints how many of their hits were allowed.

import Redis from "ioredis";
import { RedisStore } from "rate-limit-redis";

const [key, limit, hits, ...urls] = process.argv.slice(2);
const clients = urls.map((url) => new Redis(url, { connectTimeout: 0 }));
const stores = clients.map((client) => new RedisStore({ prefix: "", sendCommand: (...words) => client.call(...words) }));
await Promise.all(stores.map((store) => store.init({ windowMs: 3_600_000 })));
console.log("connected");

let allowed = 0;
await Promise.all(
  stores.map(async (store) => {
    for (let hit = 0; hit < Number(hits); hit++) {
      const { totalHits } = await store.increment(key);
      if (totalHits <= Number(limit)) allowed++;
    }
  }),
);
console.log(String(allowed));
clients.forEach((client) => client.disconnect());
