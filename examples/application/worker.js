// Works on jobs beside the back end: `node worker.js`, as often as you like. It begins with the jobs that are left.
import { createHash } from "node:crypto";
import { KvStore } from "../../clients/js/kvstore.js";
const kv = new KvStore(process.env.KVSTORE_URL, { token: process.env.KVSTORE_TOKEN });

await kv.queue("digests").work(async (picture) => {
  await kv.put(`digest:${picture}`, createHash("sha256").update((await kv.get(picture)).bytes()).digest("hex"));
});
