// The worker and the producer of `reserve_test.py` for BullMQ.

import assert from "node:assert/strict";
import { appendFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";

import { Queue, Worker } from "bullmq";

import { connection } from "./harness.mjs";

const options = { connection: { ...connection, password: new URL(process.env.REDIS_URL).password } };
const record = (name, number) => appendFileSync(name, `${number}\n`);

if (process.argv[2] === "work") {
  const perform = async ({ data, attemptsMade }) => {
    if (data.number % 4 !== 0 || attemptsMade > 0) return data.payload;
    record("failed", data.number);
    throw new Error("a deliberate failure");
  };
  new Worker("jobs", perform, options).on("completed", (job) => record("done", job.data.number));
} else {
  const queue = new Queue("jobs", options);
  for (let number = 0; ; number++) {
    try {
      await queue.add("job", { number, payload: "x".repeat(10_000) }, { attempts: 3, backoff: 100 });
      record("accepted", number);
    } catch (error) {
      assert.match(error.message, /OOM/);
      record("rejected", number);
    }
    await sleep(20);
  }
}
