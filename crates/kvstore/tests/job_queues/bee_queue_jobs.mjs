// bee-queue, which keeps all jobs in one hash and reports results through pub/sub.

import assert from "node:assert/strict";

import Queue from "bee-queue";

import { address, DELAY_MS, isDoomedWorker, killWorkerDuringJob, perform, range, waitUntil } from "./harness.mjs";

const open = (options) => new Queue("jobs", { redis: address, stallInterval: 500, delayedDebounce: 100, ...options }).ready();

async function startWorker(concurrency) {
  const worker = await open({ activateDelayedJobs: true });
  worker.process(concurrency, (job) => perform(job.data));
  return worker;
}

async function main() {
  const queue = await open({ isWorker: false });
  const outcomes = new Map();
  queue.on("job succeeded", (id, value) => outcomes.set(id, value));
  queue.on("job failed", (id, error) => outcomes.set(id, error.message));
  async function result(job) {
    await waitUntil(`job ${job.id} has ended`, () => outcomes.has(job.id));
    return outcomes.get(job.id);
  }

  // The list of waiting jobs and the hash of all jobs are both too large for one entry.
  const backlog = range(150).map((a) => queue.createJob({ kind: "add", a, b: 1, padding: "x".repeat(100) }));
  assert.equal((await queue.saveAll(backlog)).size, 0);
  let worker = await startWorker(4);
  assert.deepEqual(await Promise.all(backlog.map(result)), range(150).map((a) => a + 1));

  const due = Date.now() + DELAY_MS;
  const delayed = await queue.createJob({ kind: "clock" }).delayUntil(due).save();
  const retried = await queue.createJob({ kind: "flaky" }).retries(2).backoff("fixed", 100).save();
  assert.equal(await result(await queue.createJob({ kind: "invalid" }).save()), "unknown kind");
  assert.ok((await result(delayed)) >= due);
  assert.equal(await result(retried), 3);
  await worker.close(90_000);

  const abandoned = await queue.createJob({ kind: "hanging" }).save();
  await killWorkerDuringJob();
  await waitUntil("the stalled job is waiting again", async () => (await queue.checkStalledJobs()) > 0);
  worker = await startWorker(1);
  assert.equal(await result(abandoned), "recovered");
  await worker.close(90_000);

  assert.deepEqual(await queue.checkHealth(), { waiting: 0, active: 0, succeeded: 153, failed: 1, delayed: 0, newestJob: 154 });
  assert.equal((await queue.getJobs("succeeded", { size: 20 })).length, 20);
  await queue.destroy();
  await queue.close(90_000);
}

if (isDoomedWorker) await startWorker(1);
else await main();
