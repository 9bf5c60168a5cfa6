// Adds and processes BullMQ jobs until it is killed. It loads BullMQ from the current directory.
// Usage: node bullmq_load.mjs HOST PORT CONCURRENCY

import { createRequire } from 'node:module';

const { Queue, Worker } = createRequire(`${process.cwd()}/`)('bullmq');
const [host, port, concurrency] = process.argv.slice(2);
const connection = { host, port: Number(port) };
// Each finished job is replaced with a new one, so this many jobs are always in the system.
const JOBS = 4 * Number(concurrency);

function fail(error) {
  console.error(error);
  process.exit(1);
}

const queue = new Queue('bench', { connection }).on('error', fail);
const add = () => queue.add('job', { text: 'x'.repeat(100) }).catch(fail);
new Worker('bench', async () => {}, { connection, concurrency: Number(concurrency) })
  .on('completed', add)
  .on('failed', (_, error) => fail(error))
  .on('error', fail);
await Promise.all(Array.from({ length: JOBS }, add));
