// Bull, whose scripts use cmsgpack and bit, and which pauses a queue by renaming its list.

import assert from "node:assert/strict";

import Queue from "bull";

import { connection, DELAY_MS, isDoomedWorker, killWorkerDuringJob, LONG_LOCK_MS, perform, range, waitUntil } from "./harness.mjs";

const FAST_RECOVERY = { lockDuration: 1000, stalledInterval: 500, maxStalledCount: 100 };
const errors = [];
const open = (name, settings) =>
  new Queue(name, { redis: connection, settings: { lockDuration: LONG_LOCK_MS, stalledInterval: LONG_LOCK_MS, ...settings } })
    .on("error", (error) => errors.push(error));

function startWorker(name, concurrency, settings) {
  const worker = open(name, settings);
  worker.process(concurrency, (job) => perform(job.data));
  return worker;
}

async function main() {
  const queue = open("jobs");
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
  let worker = startWorker("jobs", 4);
  for (const job of backlog) assert.equal(await result(job), job.data.a + 1);
  assert.deepEqual(await Promise.all(prioritized.map(result)), [9, 1]);

  const due = Date.now() + DELAY_MS;
  const delayed = await queue.add({ kind: "clock" }, { delay: DELAY_MS });
  const retried = await queue.add({ kind: "flaky" }, { attempts: 3, backoff: 100 });
  await assert.rejects(result(await queue.add({ kind: "invalid" })), /unknown kind/);
  assert.ok((await result(delayed)) >= due);
  assert.equal(await result(retried), 3);
  await worker.close();

  // Bull locks a job only after it has fetched the job, so frequent checks for stalled jobs would repeat
  // healthy jobs on a slow machine. This part therefore has its own queue, and runs the check itself.
  const fragile = open("fragile", FAST_RECOVERY);
  const abandoned = await fragile.add({ kind: "hanging" });
  await killWorkerDuringJob();
  await waitUntil("the stalled job is waiting again", async () => {
    await fragile.moveUnlockedJobsToWait();
    return (await fragile.getWaitingCount()) === 1;
  });
  worker = startWorker("fragile", 1);
  assert.equal(await result(abandoned), "recovered");
  await Promise.all([worker.close(), fragile.close()]);

  assert.deepEqual(await queue.getJobCounts(), { waiting: 0, active: 0, completed: 154, failed: 1, delayed: 0, paused: 0 });
  // Small portions keep each script far below the time limit.
  assert.equal((await queue.clean(0, "completed", 10)).length, 10);
  await queue.obliterate({ count: 10 });
  assert.equal(await queue.getCompletedCount(), 0);
  assert.deepEqual(errors, []);
  await queue.close();
}

if (isDoomedWorker) startWorker("fragile", 1, FAST_RECOVERY);
else await main();
