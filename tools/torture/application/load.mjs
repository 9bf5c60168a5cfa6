// Sends requests at fixed rates, and records their latency and every violated guarantee.

import { createWriteStream } from "node:fs";
import { createRequire } from "node:module";
import { setTimeout as sleep } from "node:timers/promises";

// Unlike `import`, this finds the libraries on NODE_PATH.
export const library = createRequire(import.meta.url);

const requests = createWriteStream("requests.tsv");
const now = () => performance.timeOrigin + performance.now();
let isStopping = false;
process.on("SIGTERM", () => (isStopping = true));

export const log = (text) => console.log(new Date().toISOString(), text);
export const violation = (text) => console.log(`violation: ${new Date().toISOString()} ${text}`);
export const closeRequests = () => new Promise((resolve) => requests.end(resolve));

/** Calls `request` until SIGTERM. Latency counts from the planned start, so a pause hides nothing. */
export async function atRate(name, perSecond, request) {
  const running = new Set();
  const start = now();
  for (let number = 0; !isStopping; number++) {
    // Without the jitter, all kinds of requests would arrive together.
    const due = start + ((number + Math.random()) * 1000) / perSecond;
    if (due > now()) await sleep(due - now());
    const finished = request(number)
      .then(
        () => "ok",
        (error) => {
          log(`${name} ${number} failed: ${error}`);
          return "failed";
        },
      )
      .then((result) => {
        requests.write(`${due / 1000}\t${name}\t${(now() - due).toFixed(2)}\t${result}\n`);
        running.delete(finished);
      });
    running.add(finished);
  }
  await Promise.all(running);
}

/** Runs a worker. If the worker stops, that is reported, and it is restarted to continue the test. */
export async function supervise(name, work) {
  for (;;) {
    violation(`${name} stopped: ${await work().catch((error) => error)}`);
    await sleep(1000);
  }
}

/** Checks that everything that was acknowledged is also delivered. */
export class Deliveries {
  acknowledged = [];
  #delivered = new Set();
  #repeats = 0;

  deliver(id) {
    if (this.#delivered.has(id)) this.#repeats++;
    this.#delivered.add(id);
  }

  async verify(name) {
    const missing = () => this.acknowledged.filter((id) => !this.#delivered.has(id));
    // BullMQ needs up to 90 seconds to find a job whose delivery was lost with its connection.
    for (let second = 0; second < 120 && missing().length > 0; second++) await sleep(1000);
    if (missing().length > 0) violation(`${missing().length} ${name} were lost: ${missing().slice(0, 10)}`);
    console.log(`checked: ${this.acknowledged.length} ${name}, ${this.#repeats} delivered twice`);
  }
}
