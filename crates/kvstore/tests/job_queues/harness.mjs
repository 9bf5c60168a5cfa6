// Helpers for the JavaScript scenarios. Each scenario starts itself again as the worker that is killed.

import assert from "node:assert/strict";
import { fork } from "node:child_process";
import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";

const { hostname, port } = new URL(process.env.REDIS_URL);
export const address = { host: hostname, port: Number(port) };
// The options for ioredis, which by default gives up connecting after 10 s.
export const connection = { ...address, connectTimeout: 0 };
export const DELAY_MS = 1000;
// A lock that cannot expire during a scenario, even if the machine stalls.
export const LONG_LOCK_MS = 600_000;
export const isDoomedWorker = process.send !== undefined;
export const range = (length) => Array.from({ length }, (_, index) => index);

setTimeout(() => assert.fail("the scenario timed out"), 240_000).unref();

export async function waitUntil(description, condition) {
  const deadline = Date.now() + 90_000;
  while (!(await condition())) {
    assert.ok(Date.now() < deadline, `timed out waiting until ${description}`);
    await sleep(100);
  }
}

let flakyAttempts = 0;

// Runs the job that `data` describes.
export async function perform(data) {
  switch (data.kind) {
    case "add":
      return data.a + data.b;
    case "clock":
      return Date.now();
    case "flaky":
      if (++flakyAttempts < 3) throw new Error("a deliberate failure");
      return flakyAttempts;
    case "hanging":
      if (!isDoomedWorker) return "recovered";
      process.send("started");
      return new Promise(() => {});
    default:
      throw new Error("unknown kind");
  }
}

// Starts a worker process, and kills it with SIGKILL once it has started the hanging job.
export async function killWorkerDuringJob() {
  const worker = fork(process.argv[1]);
  const exited = once(worker, "exit");
  worker.once("message", () => worker.kill("SIGKILL"));
  assert.deepEqual(await exited, [null, "SIGKILL"]);
}

if (isDoomedWorker) process.on("disconnect", () => process.exit(1));
