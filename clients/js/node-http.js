/** Sends requests with `node:http`, which costs a fraction of `fetch`. It never retries, redirects or changes a URL's encoding. */

import { Buffer } from "node:buffer";
import { Agent as HttpAgent, request as httpRequest } from "node:http";
import { Agent as HttpsAgent, request as httpsRequest } from "node:https";
import { isIP } from "node:net";
import { getBuiltinModule } from "node:process";
import { urlToHttpOptions } from "node:url";
import { gunzipSync } from "node:zlib";

import { bypassesProxy } from "./no-proxy.js";

/** An older idle connection is closed, because a NAT gateway or a load balancer may have dropped it silently. */
const IDLE_MS_MAX = 5000;
const IDLE_CHECK_MS = 1000;
/** All clients share the connections, so a client needs no closing. Each client limits its own requests. */
const AGENT_OPTIONS = { keepAlive: true, timeout: IDLE_MS_MAX, maxFreeSockets: Infinity };

/** @type {WeakMap<object, number>} When each connection last became idle. Unlike a monotonic clock, `Date` runs during a suspend. */
const idleSince = new WeakMap();
let idleCheckedAt = 0;

// `http.setGlobalProxyFromEnv` replaces a module's `globalAgent`, but an import of that name would keep the previous agent.
const HTTP = { request: httpRequest, agent: recordingIdleTimes(new HttpAgent(AGENT_OPTIONS)), builtin: getBuiltinModule("node:http") };
const HTTPS = { request: httpsRequest, agent: recordingIdleTimes(new HttpsAgent(AGENT_OPTIONS)), builtin: getBuiltinModule("node:https") };

/**
 * @typedef {{ method: string, headers: Record<string, string | number>, body?: string | Uint8Array }} Init
 * @typedef {{ status?: number, headers: { get: (name: string) => unknown }, text: string, json?: unknown }} Received
 * @typedef {{ response: Promise<Received>, cancel: () => void, isRepeated?: boolean }} Started
 * @typedef {{ needsNewConnection?: boolean, reusesAddress?: boolean }} Connection
 * @typedef {(url: string, init: Init, connection: Connection) => Started | undefined} Start
 */

/**
 * Returns the function that starts a request. That function returns undefined if `fetch` must send the request through a proxy.
 * @param {string} base
 * @returns {Start}
 */
export function connect(base) {
  const server = new URL(base);
  const { hostname, port, protocol } = urlToHttpOptions(server);
  const { request, agent, builtin } = protocol === "https:" ? HTTPS : HTTP;
  const pathStart = server.origin.length;
  /** @type {string | undefined} */
  let lastAddress;
  /** @type {HttpAgent | undefined} */
  let globalAgent;
  let isProxied = false;

  return (url, { method, headers, body }, { needsNewConnection, reusesAddress }) => {
    // A program may set or remove its proxy at any time.
    if (globalAgent !== builtin.globalAgent) {
      globalAgent = builtin.globalAgent;
      isProxied = usesProxy(server, globalAgent);
    }
    if (isProxied) return undefined;

    closeOldConnections();

    // A lookup waits for the thread pool of Node.js, which the program's own work may fill.
    const lookup = reusesAddress && lastAddress ? lookupOf(lastAddress) : undefined;
    const path = url.slice(pathStart);
    const options = {
      hostname,
      port,
      method,
      headers,
      path,
      lookup,
      autoSelectFamily: true,
      agent: needsNewConnection ? false : agent,
      // No other mode reads a folded header. Strict parsing protects proxies from smuggled messages, but a client forwards none.
      insecureHTTPParser: true,
    };
    const outgoing = request(options);
    // Some firewalls reject requests without this header.
    outgoing.setHeader("User-Agent", "kvstore-client");
    outgoing.setHeader("Accept-Encoding", "gzip");
    outgoing.on("response", ({ socket }) => (lastAddress = socket.remoteAddress));

    return { response: receive(outgoing.end(body)), cancel: () => outgoing.destroy(new Error("the request was canceled")) };
  };
}

/** @type {(server: URL, globalAgent: HttpAgent) => boolean} */
function usesProxy(server, globalAgent) {
  const environment = process.env.NODE_USE_ENV_PROXY === "1" ? process.env : undefined;
  const variables = Reflect.get(globalAgent, "options")?.proxyEnv ?? environment;
  return Boolean(variables) && !bypassesProxy(server, variables.no_proxy || variables.NO_PROXY || "");
}

/** @type {(address: string) => import("node:net").LookupFunction} */
function lookupOf(address) {
  const family = isIP(address);
  return (_, { all }, done) => process.nextTick(() => (all ? done(null, [{ address, family }]) : done(null, address, family)));
}

/** @type {(agent: HttpAgent) => HttpAgent} */
function recordingIdleTimes(agent) {
  return agent.on("free", (socket) => idleSince.set(socket, Date.now()));
}

/** The agents' timers do this too, but they cannot fire while the event loop is blocked. */
function closeOldConnections() {
  const now = Date.now();
  if (Math.abs(now - idleCheckedAt) < IDLE_CHECK_MS) return;
  idleCheckedAt = now;

  for (const socket of [HTTP, HTTPS].flatMap(({ agent }) => Object.values(agent.freeSockets).flat())) {
    if (socket && now - (idleSince.get(socket) ?? now) > IDLE_MS_MAX) socket.destroy();
  }
}

/**
 * @param {import("node:http").ClientRequest} outgoing
 * @returns {Promise<Received>}
 */
function receive(outgoing) {
  return new Promise((resolve, reject) => {
    outgoing.on("error", reject).on("response", (incoming) => {
      /** @type {Buffer[]} */
      const parts = [];
      incoming.on("error", reject).on("data", (part) => parts.push(part));

      incoming.on("end", () => {
        try {
          resolve(decode(incoming, parts.length === 1 ? parts[0] : Buffer.concat(parts)));
        } catch (error) {
          reject(error);
        }
        // A server that refuses a body early may never read the rest.
        if (!outgoing.writableFinished) outgoing.destroy();
      });
    });
  });
}

/**
 * Decompresses synchronously, because the alternative would wait for the thread pool. Parsing the result takes longer anyway.
 * @type {(incoming: import("node:http").IncomingMessage, body: Buffer) => Received}
 */
function decode({ statusCode, headers }, body) {
  const isCompressed = headers["content-encoding"] === "gzip" && body.length > 0;
  const text = (isCompressed ? gunzipSync(body) : body).toString();
  return { status: statusCode, headers: { get: (name) => headers[name.toLowerCase()] }, text };
}
