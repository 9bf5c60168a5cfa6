// Acts as another client of the server under test.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";

export const { KVSTORE_URL: SERVER, KVSTORE_TOKEN: ROOT_TOKEN } = process.env;

/** @type {(method: string, path: string, body?: string, type?: string) => Promise<Response>} */
const request = (method, path, body, type = "application/json") =>
  fetch(`${SERVER}/kv-store/v1/${path}`, { method, body, headers: { Authorization: `Bearer ${ROOT_TOKEN}`, "Content-Type": type } });

/** @type {(...parameters: Parameters<typeof request>) => Promise<any>} */
export async function call(...parameters) {
  const response = await request(...parameters);
  const text = await response.text();
  assert.ok(response.ok, text);
  return text && JSON.parse(text);
}

/** @type {(key: string, value: string, type?: string, ttl?: number) => Promise<unknown>} */
export const put = (key, value, type = "text/plain", ttl) => call("PUT", `kv/?key=${key}&raw=true${ttl ? `&ttl=${ttl}` : ""}`, value, type);

/** @type {(key: string) => Promise<string | null>} */
export async function get(key) {
  const response = await request("GET", `kv/?key=${key}&raw=true`);
  const text = await response.text();
  return response.status === 404 ? null : text;
}

/** @type {(...commands: unknown[][]) => Promise<unknown[]>} */
export async function redis(...commands) {
  const replies = await call("POST", "redis/pipeline/", JSON.stringify(commands));
  assert.deepEqual(replies.filter((reply) => reply.error), []);
  return replies.map((reply) => reply.result);
}

/** @type {(commandArguments: string[], input?: string) => string} Runs the command line, and returns its output. */
export const kvstore = (commandArguments, input = "") =>
  execFileSync(process.env.PROGRAM_UNDER_TEST, commandArguments, { input, encoding: "utf8", maxBuffer: Infinity, stdio: "pipe" });

/** @type {(name: string, rights?: string[], prefixes?: string[]) => Promise<string>} */
export const createToken = async (name, rights = ["read", "write"], prefixes = []) =>
  (await call("POST", "tokens/", JSON.stringify({ name, grants: [{ rights, prefixes }] }))).token;

/** @type {(name: string) => Promise<unknown>} */
export const revokeToken = (name) => call("DELETE", `tokens/${name}/`);
