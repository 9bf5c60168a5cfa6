// BullMQ with its event stream, priorities, flows and maintenance calls.

import assert from "node:assert/strict";

import { FlowProducer, Queue, QueueEvents, Worker } from "bullmq";

import { connection, DELAY_MS, isDoomedWorker, killWorkerDuringJob, LONG_LOCK_MS, perform, range, waitUntil } from "./harness.mjs";

const errors = [];
const startWorker = (options) =>
  new Worker("jobs", (job) => perform(job.data), { connection, lockDuration: LONG_LOCK_MS, stalledInterval: 500, ...options })
    .on("error", (error) => errors.push(error));

async function main() {
  const queue = new Queue("jobs", { connection }).setMaxListeners(0);
  const events = new QueueEvents("jobs", { connection, lastEventId: "0" }).setMaxListeners(0);
  const flows = new FlowProducer({ connection });
  const add = (data, options) => queue.add(data.kind, data, options);
  const result = (job) => job.waitUntilFinished(events);

  // The list of waiting jobs and the event stream are both too large for one entry.
  const backlog = await queue.addBulk(range(150).map((a) => ({ name: "add", data: { kind: "add", a, b: 1 } })));
  await queue.pause();
  assert.equal(await queue.count(), 150);
  await queue.resume();
  let worker = startWorker({ concurrency: 8 });
  assert.deepEqual(await Promise.all(backlog.map(result)), range(150).map((a) => a + 1));

  const due = Date.now() + DELAY_MS;
  const delayed = await add({ kind: "clock" }, { delay: DELAY_MS });
  const retried = await add({ kind: "flaky" }, { attempts: 3, backoff: { type: "fixed", delay: 100 } });
  const prioritized = await add({ kind: "add", a: 2, b: 3 }, { priority: 5 });
  const step = (a) => ({ name: "add", queueName: "jobs", data: { kind: "add", a, b: 1 } });
  const { job: parent } = await flows.add({ ...step(0), children: [step(10), step(20)] });
  await assert.rejects(result(await add({ kind: "invalid" })), /unknown kind/);
  assert.ok((await result(delayed)) >= due);
  assert.deepEqual(await Promise.all([retried, prioritized, parent].map(result)), [3, 5, 1]);
  assert.deepEqual(Object.values(await parent.getChildrenValues()).sort(), [11, 21]);
  await worker.close();

  const stalled = [];
  events.on("stalled", ({ jobId }) => stalled.push(jobId));
  const abandoned = await add({ kind: "hanging" });
  await killWorkerDuringJob();
  worker = startWorker();
  assert.equal(await result(abandoned), "recovered");
  await waitUntil("the stalled job is reported", () => stalled.includes(abandoned.id));
  await worker.close();

  assert.deepEqual(await queue.getJobCounts("waiting", "active", "delayed", "completed", "failed"), {
    waiting: 0, active: 0, delayed: 0, completed: 157, failed: 1,
  });
  // Small portions keep each script far below the time limit.
  assert.equal((await queue.clean(0, 10, "completed")).length, 10);
  await queue.trimEvents(10);
  await queue.obliterate({ count: 10 });
  assert.equal(await queue.getCompletedCount(), 0);
  assert.deepEqual(errors, []);
  await Promise.all([queue, events, flows].map((client) => client.close()));
}

if (isDoomedWorker) startWorker({ lockDuration: 1000, skipStalledCheck: true });
else await main();
