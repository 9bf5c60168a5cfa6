// Prints the calls per second for each input line of the form `LIBRARY METHOD CALLERS SECONDS`.
// It reads the keys that client_load.py has stored, and loads ioredis from the current directory.
// Usage: node client_load.mjs node|kvstore HTTP_PORT REDIS_PORT

import assert from 'node:assert';
import { Agent, request } from 'node:http';
import { createRequire } from 'node:module';
import { createInterface } from 'node:readline';

const KEYS = 1000;
const value = 'v'.repeat(100);
const headers = { 'Content-Type': 'application/json' };
const [entryPoint, httpPort, redisPort] = process.argv.slice(2);
const url = `http://127.0.0.1:${httpPort}`;

const { KvStore } = await import(`../../../clients/js/${entryPoint}.js`);
const Redis = createRequire(`${process.cwd()}/`)('ioredis');
const kv = new KvStore(url);
const redis = new Redis(Number(redisPort), '127.0.0.1', { lazyConnect: true });
const agent = new Agent({ keepAlive: true });

/** @type {(method: string, key: string, body?: string) => Promise<unknown>} */
async function plain(method, key, body) {
  const target = `${url}/kv-store/v1/kv/${key}/`;
  if (entryPoint !== 'node') return (await (await fetch(target, { method, headers, body })).json()).value;
  return new Promise((resolve) => {
    request(target, { agent, method, headers }, (response) => {
      let text = '';
      response.on('data', (part) => (text += part)).on('end', () => resolve(JSON.parse(text).value));
    }).end(body);
  });
}

/** @type {Record<string, Record<string, (key: string) => Promise<unknown>>>} */
const calls = {
  ours: { get: (key) => kv.get(key), put: (key) => kv.put(key, value) },
  plain: { get: (key) => plain('GET', key), put: (key) => plain('PUT', key, JSON.stringify({ value })) },
  redis: { get: (key) => redis.get(key), put: (key) => redis.set(key, value) },
};

for await (const line of createInterface(process.stdin)) {
  const [library, method, callers, seconds] = line.split(' ');
  const call = calls[library][method];
  const start = performance.now();
  const end = start + Number(seconds) * 1000;
  let count = 0;
  const caller = async () => {
    for (; !count || performance.now() < end; count++) assert(await call(`k${Math.floor(Math.random() * KEYS)}`));
  };
  await Promise.all(Array.from({ length: Number(callers) }, caller));
  console.log(String((count * 1000) / (performance.now() - start)));
}
process.exit();
