// Documents and uploads over the REST API, and a watcher of the documents.

import { createHash, randomBytes } from "node:crypto";
import { KvStore } from "../../../clients/js/node.js";
import { Deliveries, atRate, supervise, violation } from "./load.mjs";

const kv = KvStore.fromEnv();
const digest = (value) =>
  createHash("sha1")
    .update(value instanceof Uint8Array ? value : value.text)
    .digest("base64");

/** The keys under one prefix, with the values that each of them may have. */
class Folder {
  #allowed = new Map();

  constructor(prefix, totalBytes, valueBytes, encode) {
    this.prefix = prefix;
    this.count = Math.ceil(totalBytes / valueBytes);
    this.batchSize = Math.ceil(2 ** 20 / valueBytes);
    // Random bytes cannot be compressed.
    this.newValue = () => encode(randomBytes(valueBytes));
  }

  async fill() {
    for (let first = 0; first < this.count; first += this.batchSize) {
      const length = Math.min(this.batchSize, this.count - first);
      const pairs = Array.from({ length }, (_, index) => [this.prefix + (first + index), this.newValue()]);
      await kv.putMany(pairs);
      for (const [key, value] of pairs) this.#allowed.set(key, [digest(value)]);
    }
  }

  /** Reads a key and replaces it with optimistic locking. The prime scatters the keys. */
  async update(number) {
    const key = this.prefix + ((number * 104729) % this.count);
    const entry = await kv.get(key);
    this.#check(key, entry);
    const value = this.newValue();
    // A write that fails may still be applied.
    this.#allowed.get(key).push(digest(value));
    const written = await kv.put(key, value, { ifRevision: entry.revision });
    this.#allowed.set(key, [digest(value)]);
    return written;
  }

  async verify(name) {
    let count = 0;
    for await (const entry of kv.list({ prefix: this.prefix })) {
      this.#check(entry.key, entry);
      count++;
    }
    if (count !== this.count) violation(`found ${count} of ${this.count} ${name}`);
    console.log(`checked: ${count} ${name}`);
  }

  #check(key, entry) {
    if (!entry || !this.#allowed.get(key).includes(digest(entry.value))) violation(`${key} lost a write`);
  }
}

const half = Number(process.env.DATA_MIB) * 2 ** 19;
const documentFolder = new Folder("document:", half, 2048, (bytes) => ({ text: bytes.toString("base64") }));
const uploadFolder = new Folder("upload:", half, 128 * 1024, (bytes) => bytes);
const changes = new Deliveries();

export async function prepare() {
  await documentFolder.fill();
  await uploadFolder.fill();
  await new Promise((resolve) => void supervise("the watcher", () => watch(resolve)));
}

async function watch(onCurrent) {
  let isCurrent = false;
  for await (const change of kv.watch({ prefix: documentFolder.prefix, initial: true })) {
    if (change.type === "reset") violation("the watcher lost its place in the change feed");
    if (change.type === "put" && isCurrent) changes.deliver(change.revision);
    isCurrent ||= change.type === "current";
    if (isCurrent) onCurrent();
  }
}

export async function documents() {
  await atRate("documents", 20, async (number) => {
    const { revision } = await documentFolder.update(number);
    changes.acknowledged.push(revision);
  });
  await changes.verify("watched changes");
  await documentFolder.verify("documents");
}

export async function uploads() {
  await atRate("uploads", 2, (number) => uploadFolder.update(number));
  await uploadFolder.verify("uploads");
}
