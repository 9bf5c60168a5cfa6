// Runs a headless Chromium that can reach only the local machine, and sends it DevTools commands. It exits when its pipe closes.

import { spawn } from "node:child_process";
import { EventEmitter, once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after } from "node:test";

const home = mkdtempSync(join(tmpdir(), "kvstore-chromium-"));
const flags = [
  "--headless", "--disable-gpu", "--disable-quic", "--disable-dev-shm-usage", "--no-first-run", "--disable-background-networking",
  "--disable-component-update", "--disable-sync", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1", "--remote-debugging-pipe",
  `--user-data-dir=${join(home, "data")}`,
];
// Chromium does not run as root unless its sandbox is disabled.
if (process.getuid() === 0) flags.push("--no-sandbox");

const chromium = spawn("chromium", flags, { env: { ...process.env, HOME: home }, stdio: ["ignore", "ignore", "ignore", "pipe", "pipe"] });
const [, , , commands, replies] = chromium.stdio;

/** @type {Map<number, PromiseWithResolvers<any>>} */
const pending = new Map();
const events = new EventEmitter();
let lastId = 0;
let unread = "";

replies.setEncoding("utf8").on("data", (text) => {
  const messages = (unread + text).split("\0");
  unread = messages.pop();
  for (const { id, error, result, method, params } of messages.map((message) => JSON.parse(message))) {
    if (method) events.emit(method, params);
    if (error) pending.get(id)?.reject(new Error(error.message));
    else pending.get(id)?.resolve(result);
    pending.delete(id);
  }
});

/**
 * @param {string} method
 * @param {object} [params]
 * @param {string} [sessionId] Selects a tab.
 * @returns {Promise<any>}
 */
export function send(method, params, sessionId) {
  const reply = Promise.withResolvers();
  lastId += 1;
  pending.set(lastId, reply);
  commands.write(`${JSON.stringify({ id: lastId, method, params, sessionId })}\0`);
  return reply.promise;
}

/** @type {(method: string) => Promise<any>} */
export const nextEvent = async (method) => (await once(events, method))[0];

/** Writes a file that lasts as long as the browser, and returns its path. */
export function writeTemporaryFile(name, text) {
  const path = join(mkdtempSync(join(home, "file-")), name);
  writeFileSync(path, text);
  return path;
}

after(async () => {
  const closed = once(chromium, "close");
  send("Browser.close");
  await closed;
  rmSync(home, { recursive: true, force: true, maxRetries: 10 });
});
