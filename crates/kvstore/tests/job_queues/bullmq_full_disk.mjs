// BullMQ on a full disk. The step `fill` runs before the disk is full, and `drain` runs afterward.

import assert from "node:assert/strict";

import { Queue, Worker } from "bullmq";

import { connection, LONG_LOCK_MS, perform, range, waitUntil } from "./harness.mjs";

const queue = new Queue("jobs", { connection });
if (process.argv[2] === "fill") {
  await queue.addBulk(range(150).map((a) => ({ name: "add", data: { kind: "add", a, b: 1 }, opts: { removeOnComplete: a >= 50 } })));
  await queue.add("flaky", { kind: "flaky" }, { attempts: 3, backoff: { type: "fixed", delay: 100 } });
  await queue.add("invalid", { kind: "invalid" });
} else {
  await assert.rejects(queue.add("add", {}), /OOM/);
  const errors = [];
  const handle = async (job) => {
    await job.updateProgress(50);
    await job.log("halfway");
    return perform(job.data);
  };
  const worker = new Worker("jobs", handle, { connection, concurrency: 4, lockDuration: LONG_LOCK_MS, stalledInterval: 100 });
  worker.on("error", (error) => errors.push(error));
  await waitUntil("the queue is empty", async () => errors.length || !(await queue.getJobCountByTypes("waiting", "active", "delayed")));
  assert.deepEqual(errors, []);
  await worker.close();
  assert.deepEqual(await queue.getJobCounts("completed", "failed"), { completed: 51, failed: 1 });
  assert.equal((await queue.clean(0, 10, "completed")).length, 10);
}
await queue.close();
