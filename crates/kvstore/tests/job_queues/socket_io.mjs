// Two Socket.IO servers that exchange their events through the Redis Streams adapter.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";

import { createAdapter } from "@socket.io/redis-streams-adapter";
import Redis from "ioredis";
import { Server } from "socket.io";
import { io } from "socket.io-client";

import { connection, range, waitUntil } from "./harness.mjs";

async function startServer() {
  const http = createServer();
  const server = new Server(http, { adapter: createAdapter(new Redis(connection)), connectionStateRecovery: {} });
  server.on("connection", (socket) => socket.join("room"));
  await once(http.listen(0, "127.0.0.1"), "listening");
  return { server, url: `http://127.0.0.1:${http.address().port}` };
}

const [near, far] = [await startServer(), await startServer()];
const client = io(near.url, { transports: ["websocket"], reconnection: false, timeout: 90_000 });
const received = [];
let isReading = false;
client.on("probe", () => (isReading = true));
client.on("number", (number) => received.push(number));
// An adapter receives only the events that are added after its first read.
await waitUntil("events reach the other server", () => far.server.emit("probe") && isReading);

// The stream becomes too large for one entry.
range(150).forEach((number) => far.server.to("room").emit("number", number));
await waitUntil("all events have arrived", () => received.length >= 150);
assert.deepEqual(received, range(150));

const bytes = Buffer.from([0, 255, 128]);
far.server.emit("bytes", bytes);
assert.deepEqual((await once(client, "bytes"))[0], bytes);

// A client that loses its connection gets the events that it missed from the stream.
const observer = new Redis(connection);
client.io.engine.close();
await waitUntil("the session is stored", async () => (await observer.keys("sio:session:*")).length === 1);
const length = await observer.xlen("socket.io");
far.server.to("room").emit("number", 150);
await waitUntil("the event is stored", async () => (await observer.xlen("socket.io")) > length);
client.connect();
await waitUntil("the missed event has arrived", () => client.connected && received.length > 150);
assert.deepEqual([client.recovered, received], [true, range(151)]);
process.exit(0);
