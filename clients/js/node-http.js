/** Sends requests with `node:http`, which costs a fraction of `fetch`. It never retries, redirects or changes a URL's encoding. */

import { Agent as HttpAgent, globalAgent, request as httpRequest } from "node:http";
import { Agent as HttpsAgent, request as httpsRequest } from "node:https";
import { urlToHttpOptions } from "node:url";
import { createGunzip } from "node:zlib";

/** An older idle connection is closed, because a NAT gateway or a load balancer may have dropped it silently. */
const IDLE_MS_MAX = 5000;
/** All clients share the connections, so a client needs no closing. Each client limits its own requests. */
const AGENT_OPTIONS = { keepAlive: true, timeout: IDLE_MS_MAX, maxFreeSockets: Infinity };
const HTTP = { request: httpRequest, agent: new HttpAgent(AGENT_OPTIONS) };
const HTTPS = { request: httpsRequest, agent: new HttpsAgent(AGENT_OPTIONS) };

/**
 * @typedef {{ method: string, headers: Record<string, string | number>, body?: string | Uint8Array }} Init
 * @typedef {{ status?: number, headers: { get: (name: string) => unknown }, text: string }} Received
 * @typedef {(url: string, init: Init, needsNewConnection: boolean) => { response: Promise<Received>, cancel: () => void }} Start
 */

/**
 * Returns the function that starts a request, or undefined if `fetch` must send it through the environment's proxy.
 * @param {string} base
 * @param {boolean} isLoopback
 * @returns {Start | undefined}
 */
export function connect(base, isLoopback) {
  if (!isLoopback && (process.env.NODE_USE_ENV_PROXY === "1" || Reflect.get(globalAgent, "options")?.proxyEnv)) return undefined;
  const server = new URL(base);
  const { hostname, port, protocol } = urlToHttpOptions(server);
  const { request, agent } = protocol === "https:" ? HTTPS : HTTP;
  const pathStart = server.origin.length;
  return (url, { method, headers, body }, needsNewConnection) => {
    const outgoing = request({ hostname, port, method, headers, path: url.slice(pathStart), agent: needsNewConnection ? false : agent });
    // Some firewalls reject requests without this header.
    outgoing.setHeader("User-Agent", "kvstore-client");
    outgoing.setHeader("Accept-Encoding", "gzip");
    return { response: receive(outgoing.end(body)), cancel: () => outgoing.destroy(new Error("the request was canceled")) };
  };
}

/**
 * @param {import("node:http").ClientRequest} outgoing
 * @returns {Promise<Received>}
 */
function receive(outgoing) {
  return new Promise((resolve, reject) => {
    outgoing.on("error", reject).on("response", (incoming) => {
      let text = "";
      const headers = { get: (/** @type {string} */ name) => incoming.headers[name.toLowerCase()] };
      incoming.on("error", reject);
      /** @type {import("node:stream").Readable} */
      const body = headers.get("content-encoding") === "gzip" ? incoming.pipe(createGunzip()).on("error", reject) : incoming;
      body.setEncoding("utf8").on("data", (part) => (text += part));
      body.on("end", () => {
        resolve({ status: incoming.statusCode, headers, text });
        // A server that refuses a body early may never read the rest.
        if (!outgoing.writableFinished) outgoing.destroy();
      });
    });
  });
}
