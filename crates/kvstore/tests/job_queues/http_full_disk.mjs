// The JavaScript client's queue on a full disk. The steps are the same as in bullmq_full_disk.mjs.

import assert from "node:assert/strict";

import { perform, range } from "./harness.mjs";

const { KvStore } = await import(process.env.CLIENT);
const queue = new KvStore(process.env.KVSTORE_URL).queue("jobs", { backoffMs: 10 });
if (process.argv[2] === "fill") {
  for (const a of range(20)) await queue.add({ kind: "add", a, b: 0 });
  await queue.add({ kind: "flaky" });
} else {
  await assert.rejects(queue.add({}), { status: 507 });
  const results = [];
  const onError = (error) => assert.match(String(error), /deliberate/);
  await queue.work(async (task) => results.push(await perform(task)), { untilEmpty: true, onError });
  assert.deepEqual(results, [...range(20), 3]);
}
