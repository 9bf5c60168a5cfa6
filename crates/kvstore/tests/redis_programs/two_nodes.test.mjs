// Programs that ask about the clients of all nodes, against the nodes at REDIS_URL and OTHER_REDIS_URL.

import assert from "node:assert/strict";
import { test } from "node:test";

import { createAdapter, createShardedAdapter } from "@socket.io/redis-adapter";
import { createClient } from "redis";
import { Server as SocketServer } from "socket.io";

for (const adapter of [createAdapter, createShardedAdapter]) {
  test(`Socket.IO with ${adapter.name}`, { timeout: 120_000 }, async (t) => {
    const servers = [];
    for (const url of [process.env.REDIS_URL, process.env.OTHER_REDIS_URL]) {
      const [publisher, subscriber] = await Promise.all([0, 1].map(() => createClient({ url }).connect()));
      t.after(() => [publisher, subscriber].forEach((client) => client.destroy()));
      servers.push(new SocketServer({ adapter: adapter(publisher, subscriber, { requestsTimeout: 60_000 }) }));
      // The adapter does not wait for its subscriptions, but a reply to PING follows their confirmations.
      await subscriber.ping();
    }

    const [first, second] = servers;
    second.on("question", (reply) => reply("answer"));
    assert.equal(await first.of("/").adapter.serverCount(), 2);
    assert.deepEqual(await first.serverSideEmitWithAck("question"), ["answer"]);
    assert.deepEqual(await first.timeout(60_000).emitWithAck("news"), []);
  });
}
