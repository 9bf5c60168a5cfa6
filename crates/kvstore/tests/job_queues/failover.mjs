// Clients with default settings, which run until they are killed. The argument selects one.

import { appendFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";

import { Queue, Worker } from "bullmq";
import Redis from "ioredis";

const record = (file, number) => appendFileSync(file, `${number}\n`);

const connection = { url: process.env.REDIS_URL };

if (process.argv[2] === "bullmq-worker") {
  new Worker("jobs", async (job) => record("bullmq", job.data.number), { connection }).on("error", (error) => {
    console.error(error);
    process.exit(1);
  });
} else if (process.argv[2] === "bullmq") {
  const queue = new Queue("jobs", { connection });
  for (let number = 0; ; number++) {
    await queue.add("record", { number });
    record("bullmq.enqueued", number);
    await sleep(30);
  }
} else {
  const redis = new Redis(process.env.REDIS_URL);
  for (;;) {
    await redis.incr("ioredis").then(() => record("ioredis", Math.round(performance.now())), console.error);
    await sleep(30);
  }
}
