/** Runs the calls of `drivers.py` on the JavaScript client. The argument is the path of an entry point. */

import { execFileSync } from "node:child_process";
import dns from "node:dns";
import { mkdtempSync, openSync, read, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { createInterface } from "node:readline";

const { KvStore } = await import(process.argv[2]);
const clients = new Map();
const controls = new Map();
const reply = (message) => console.log(JSON.stringify(message));
const warnings = [];
console.warn = (text) => warnings.push(text);

const { lookup } = dns;
const TWO_ADDRESSES = ["127.0.0.2", "127.0.0.1"].map((address) => ({ address, family: 4 }));
dns.lookup = (host, options, done) => (host === "two.localhost" ? process.nextTick(done, null, TWO_ADDRESSES) : lookup(host, options, done));

/** Each read of an empty pipe blocks one thread of the pool. */
function occupyThreads() {
  const directory = mkdtempSync(`${tmpdir()}/driver-`);
  execFileSync("mkfifo", [`${directory}/pipe`]);
  const pipe = openSync(`${directory}/pipe`, "r+");
  rmSync(directory, { recursive: true });
  for (let count = 0; count < 8; count++) read(pipe, () => {});
}

async function perform({ id, client, call, args = [], options = {}, held, cancelable }) {
  const name = JSON.stringify(client);
  if (!clients.has(name)) clients.set(name, new KvStore(client.url, client.options));
  const kv = clients.get(name);
  args = args.map((value) => (value?.$bytes ? Buffer.from(value.$bytes, "base64") : value));
  if (cancelable) {
    const controller = new AbortController();
    controls.set(id, () => controller.abort());
    options = { ...options, signal: controller.signal };
  }
  const work = async () => {
    if (held) await new Promise((resolve) => (controls.set(id, resolve), reply({ id, working: true })));
    return "done";
  };
  const found = [];
  switch (call) {
    case "warnings":
      return warnings;
    case "block":
      if (held) reply({ id, working: true });
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, args[0]);
      return args[1] && kv.redis(args[1]);
    case "occupyThreads":
      return occupyThreads();
    case "list":
      for await (const entry of kv.list(options)) found.push(entry);
      return found;
    case "watch":
      for await (const { key } of kv.watch(options)) if (key && found.push(key) && key === args[0]) break;
      return found;
    case "live":
      return new Promise((resolve, reject) => {
        const show = (entries) => entries.some(({ key }) => key === args[0]) && (stop(), resolve(entries));
        const stop = kv.live("r/", show, { ...options, onError: (error) => error.isRetryable || reject(error) });
      });
    case "lease":
    case "cached":
      return kv[call](args[0], options, work);
    case "hit":
      return kv.limiter("r", options).hit(args[0]);
    case "add":
      await kv.queue("r").add(args[0], options);
      return [await kv.queue("r").length(), (await kv.queue("r").failed().next()).done];
    case "work":
      await kv.queue("r", options).add(args[0]);
      await kv.queue("r", options).work((task) => (found.push(task), work()), { untilEmpty: true, onError: ({ name }) => found.push(name) });
      return found;
    case "getAndChange": {
      const { value } = await kv.get(args[0]);
      return ++value.a;
    }
    default:
      return kv[call](...args, options);
  }
}

for await (const line of createInterface(process.stdin)) {
  for (const message of JSON.parse(line)) {
    const { id } = message;
    if (!message.call) controls.get(id)();
    else {
      perform(message).then(
        (result) => reply({ id, result: result ?? null }),
        ({ name, code, status, outcome, message }) => reply({ id, error: { name, code, status, outcome, message } }),
      );
    }
  }
}
process.exit();
