/** What TypeScript has to take, and to refuse. It is checked as an ES module, and again as CommonJS; it is not run. */

import { ConditionFailed, KvStore } from "@kvstore/client";
import { KvStore as NodeStore } from "@kvstore/client/node";
import { useLive } from "@kvstore/client/react";

export async function use(kv = new KvStore("/", { fetch })) {
  const stored = await kv.put("picture", new Blob([]));
  const picture = new Blob([stored.bytes(), stored.value]);
  const queue = kv.queue<{ to: string }>("mail");
  await kv.batch([queue.item({ to: "ada" }, { delayMs: 1 })]);
  await queue.work((task, job) => task.to.repeat(job.attempt));
  // @ts-expect-error: not a task of this queue
  await queue.add({ from: "ada" });
  // @ts-expect-error: not a right
  await kv.createToken("ada", { rights: ["reed"] });
  const count: number = await kv.cached("count", { ttl: 1 }, () => kv.putMany(new Map([["a", 1]])));
  const { entries, nextCursor } = await KvStore.fromEnv({ asBytes: true }).page<number>({ prefix: "a", cursor: null });
  const theme: string = await kv.get("theme", { default: "light" });
  const day: Date = (await kv.put("day", new Date())).value;
  await kv.put("facts", [entries[0].value + (await queue.length()), nextCursor?.length, theme, day, await kv.exists("a"), (await kv.get("a"))?.version]);
  await kv.redis(["RPUSH", "jobs", stored.bytes(), new ArrayBuffer(1), entries[0].elementsUrl ?? 1]);
  const id = (await kv.put("id", BigInt(1))).value;
  await kv.batch([{ key: "id", increment: id }, { key: "copy", value: id }]);
  await Promise.all([kv.increment("id", id), kv.redis(["INCRBY", "id", id]), kv.putMany([[id, id]]), kv.limiter("ids", { limit: 1, windowMs: 1 }).hit(id)]);
  // @ts-expect-error: the prefix is an option
  kv.list("user:");
  const titles: string[] = useLive<{ title: string }>(kv, "todo/").entries.map(({ value }) => value.title);
  return [picture, count, titles, (await kv.limiter("login", { limit: 1, windowMs: 1 }).hit(1)).allowed, ConditionFailed];
}

export const fromNode = () => use(NodeStore.fromEnv({ combineGets: false }));
