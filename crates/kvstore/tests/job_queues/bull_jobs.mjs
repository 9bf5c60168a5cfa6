// Bull, whose scripts use cmsgpack and bit, and which pauses a queue by renaming its list.

import assert from "node:assert/strict";

import Queue from "bull";

import { connection, DELAY_MS, isDoomedWorker, killWorkerDuringJob, LONG_LOCK_MS, perform, range } from "./harness.mjs";

const errors = [];
const open = (settings) =>
  new Queue("jobs", { redis: connection, settings: { lockDuration: LONG_LOCK_MS, stalledInterval: 500, ...settings } })
    .on("error", (error) => errors.push(error));

function startWorker(concurrency, settings) {
  const worker = open(settings);
  worker.process(concurrency, (job) => perform(job.data));
  return worker;
}

async function main() {
  const queue = open();
  const result = (job) => job.finished();

  // The list of waiting jobs is too large for one entry.
  const backlog = [];
  for (const tens of range(15)) {
    backlog.push(...(await queue.addBulk(range(10).map((ones) => ({ data: { kind: "add", a: tens * 10 + ones, b: 1 } })))));
  }
  await queue.pause();
  assert.equal(await queue.getPausedCount(), 150);
  await queue.resume();
  const prioritized = await Promise.all([9, 1].map((priority) => queue.add({ kind: "add", a: priority, b: 0 }, { priority })));
  let worker = startWorker(4);
  for (const job of backlog) assert.equal(await result(job), job.data.a + 1);
  assert.deepEqual(await Promise.all(prioritized.map(result)), [9, 1]);

  const due = Date.now() + DELAY_MS;
  const delayed = await queue.add({ kind: "clock" }, { delay: DELAY_MS });
  const retried = await queue.add({ kind: "flaky" }, { attempts: 3, backoff: 100 });
  await assert.rejects(result(await queue.add({ kind: "invalid" })), /unknown kind/);
  assert.ok((await result(delayed)) >= due);
  assert.equal(await result(retried), 3);
  await worker.close();

  const abandoned = await queue.add({ kind: "hanging" });
  await killWorkerDuringJob();
  worker = startWorker(1);
  assert.equal(await result(abandoned), "recovered");
  await worker.close();

  assert.deepEqual(await queue.getJobCounts(), { waiting: 0, active: 0, completed: 155, failed: 1, delayed: 0, paused: 0 });
  // Small portions keep each script far below the time limit.
  assert.equal((await queue.clean(0, "completed", 10)).length, 10);
  await queue.obliterate({ count: 10 });
  assert.equal(await queue.getCompletedCount(), 0);
  assert.deepEqual(errors, []);
  await queue.close();
}

if (isDoomedWorker) startWorker(1, { lockDuration: 1000, stalledInterval: 0 });
else await main();
