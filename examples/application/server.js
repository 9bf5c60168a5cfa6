// Accounts, sessions, to-dos that update live, a picture for each user: `node server.js`, then http://127.0.0.1:3000/.
import { randomUUID, scryptSync } from "node:crypto";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { buffer, json } from "node:stream/consumers";
import { KvStore } from "../../clients/js/kvstore.js";

const kv = new KvStore(process.env.KVSTORE_URL, { token: process.env.KVSTORE_TOKEN });
const tries = kv.limiter("login", { limit: 5, windowMs: 60_000 });
const hash = (password, salt = randomUUID()) => `${salt}:${scryptSync(password, salt, 32).toString("hex")}`;

async function logIn({ name, password }) {
  if (!/^\w{1,50}$/.test(name)) return [400, "A name may contain only letters and digits."];
  if (!(await tries.hit(name)).allowed) return [429, "Too many tries; wait a minute."];
  const user = (await kv.get(`user:${name}`)) ?? (!flags.closed && (await kv.put(`user:${name}`, hash(password), { ifAbsent: true })));
  if (!user) return [403, "Registration is currently closed."];
  if (hash(password, user.value.split(":")[0]) !== user.value) return [403, "The password is wrong."];
  const session = randomUUID();
  await kv.put(`session:${session}`, { name }, { ttl: 1800 });
  return [204, "", { "Set-Cookie": `session=${session}; HttpOnly; SameSite=Strict` }];
}

const calls = {
  "GET /todos": async (name, request, answer) => {
    const ended = new AbortController();
    answer.writeHead(200, { "Content-Type": "text/event-stream" }).on("close", () => ended.abort());
    const changes = kv.watch({ prefix: `todo:${name}:`, initial: true, signal: ended.signal });
    for await (const change of changes) answer.write(`data: ${JSON.stringify(change)}\n\n`);
  },
  "POST /todos": async (name, request) => [201, (await kv.put(`todo:${name}:${Date.now()}`, await json(request))).key],
  "DELETE /todos": async (name, request) => [(await kv.delete(`todo:${name}:${(await json(request)).id}`)) ? 204 : 404],
  "GET /picture": async (name) => [200, (await kv.get(`picture:${name}`))?.bytes()],
  "PUT /picture": async (name, request) => {
    const picture = { key: `picture:${name}`, value: await buffer(request), contentType: request.headers["content-type"] };
    await kv.batch([picture, kv.queue("digests").item(picture.key)]);
    return [204];
  },
};

async function answerTo(request, answer) {
  const call = `${request.method} ${request.url}`;
  if (call === "GET /") return [200, readFileSync(new URL("page.html", import.meta.url))];
  if (call === "POST /login") return logIn(await json(request));
  const session = await kv.merge(`session:${/session=([\w-]+)/.exec(request.headers.cookie)?.[1]}`, { latest: call }, { ttl: 1800 });
  return session ? (calls[call]?.(session.value.name, request, answer) ?? [404]) : [401, "Log in first."];
}

createServer(async (request, answer) => {
  const [status, body, headers] = await answerTo(request, answer).catch((error) => [500, error.message]);
  if (!answer.headersSent) answer.writeHead(status, headers).end(body);
}).listen(process.env.PORT ?? 3000, "127.0.0.1");

const flags = {}; // They change while it runs: `kvstore put flag:closed yes`.
for await (const { key, entry } of kv.watch({ prefix: "flag:", initial: true })) if (key) flags[key.slice(5)] = entry?.value;
