// A BullMQ queue and a consumer group, with their producers.

import { Deliveries, atRate, library, log, supervise } from "./load.mjs";

const Redis = library("ioredis");
const PAYLOAD = "x".repeat(200);

const logErrors = (name, emitter) => emitter.on("error", (error) => log(`${name}: ${error}`));
// BullMQ requires this option of its workers.
const connect = (url) => logErrors("ioredis", new Redis(url, { maxRetriesPerRequest: null }));

export async function jobs(url) {
  const { Queue, Worker } = library("bullmq");
  const deliveries = new Deliveries();
  const queue = logErrors("queue", new Queue("mail", { connection: connect(url) }));
  const options = { connection: connect(url), concurrency: 4, autorun: false };
  const worker = logErrors("worker", new Worker("mail", async (job) => deliveries.deliver(job.data.number), options));
  void supervise("the BullMQ worker", () => worker.run());
  await atRate("jobs", 10, async (number) => {
    const delay = number % 10 === 0 ? 5000 : 0;
    await queue.add("send", { number, text: PAYLOAD }, { delay, removeOnComplete: 1000 });
    deliveries.acknowledged.push(number);
  });
  await deliveries.verify("jobs");
}

export async function messages(url) {
  const deliveries = new Deliveries();
  const producer = connect(url);
  await producer.xgroup("CREATE", "events", "billing", "$", "MKSTREAM");
  for (const name of ["first", "second"]) {
    const redis = connect(url);
    void supervise(`the ${name} consumer`, () => consume(redis, name, deliveries));
  }
  await atRate("messages", 10, async (number) => {
    await producer.xadd("events", "MAXLEN", "~", 5000, "*", "number", number, "text", PAYLOAD);
    deliveries.acknowledged.push(number);
  });
  await deliveries.verify("messages");
}

async function consume(redis, name, deliveries) {
  for (let round = 0; ; round++) {
    // A message stays pending if its delivery was lost with a connection.
    const reply =
      round % 20 === 0
        ? await redis.xautoclaim("events", "billing", name, 20000, "0")
        : (await redis.xreadgroup("GROUP", "billing", name, "COUNT", 10, "BLOCK", 1000, "STREAMS", "events", ">"))?.[0];
    for (const [id, fields] of reply?.[1] ?? []) {
      deliveries.deliver(Number(fields[1]));
      await redis.xack("events", "billing", id);
    }
  }
}
