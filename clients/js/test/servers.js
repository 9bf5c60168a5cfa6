/** Servers for tests: kvstore itself, a proxy that cuts answers, and one that says what it is told to. */

import { execFileSync, spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { createSocket } from "node:dgram";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { createServer, request } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";

const BINARY = process.env.KVSTORE ?? new URL("../../../target/debug/kvstore", import.meta.url).pathname;
/** If this is the URL of a PostgreSQL database, each server stores its data in a new database next to that one. */
const POSTGRES = process.env.KVSTORE_TEST_POSTGRES;
export const DEADLINE_MS = 60_000;

/** Creates a database and returns the flags that select it. */
function createDatabase() {
  const name = `js_${randomUUID().replaceAll("-", "")}`;
  execFileSync("psql", ["-X", "-q", "-d", POSTGRES, "-c", `CREATE DATABASE ${name}`]);
  return ["--storage", "postgres", "--database-url", new URL(name, POSTGRES).href];
}

/** A server with its own directory or database. It keeps its URL when it is restarted. */
export class Server {
  #folder = mkdtempSync(join(tmpdir(), "kvstore-js-"));
  #child;
  #portLock;
  data = join(this.#folder, "data");
  #storage = POSTGRES ? createDatabase() : ["--data-dir", this.data];
  url;

  static async start(environment = {}, flags = []) {
    const server = Object.assign(new Server(), { environment, flags });
    await server.start();
    return server;
  }

  async start() {
    const listen = this.url?.split("//")[1] ?? `127.0.0.1:${await this.#reservePort()}`;
    const environment = { PATH: process.env.PATH, ...this.environment };
    const options = { env: environment, stdio: ["ignore", "ignore", "pipe"] };
    this.#child = spawn(BINARY, ["serve", "--listen", listen, ...this.#storage, ...this.flags], options);
    for await (const line of createInterface(this.#child.stderr)) {
      this.url ??= /API +(https?:\/\/[^/]+)/.exec(line)?.[1];
      if (line.includes("Ctrl-C")) {
        this.#child.stderr.resume();
        return;
      }
    }
    throw new Error(`${BINARY} did not start`);
  }

  async kill() {
    this.#child.kill("SIGKILL");
    await once(this.#child, "exit");
  }

  async end() {
    await this.kill();
    this.#portLock?.close();
    rmSync(this.#folder, { recursive: true });
  }

  /** Reserves a port as `tools/testkit/src/ports.rs` does, so that it stays free while the server is down. */
  async #reservePort() {
    for (let port = 31_900; port >= 15_000; port -= 100) {
      this.#portLock = createSocket("udp4").unref();
      try {
        await once(this.#portLock.bind(port, "127.0.0.1"), "listening");
        return port;
      } catch {
        this.#portLock.close();
      }
    }
    throw new Error("all ports are reserved");
  }
}

async function listening(handler) {
  const server = createServer(handler);
  await once(server.listen(0, "127.0.0.1"), "listening");
  return {
    url: `http://127.0.0.1:${server.address().port}`,
    end() {
      server.closeAllConnections();
      server.close();
    },
  };
}

/** Serves a server under the path `/db`, and cuts the connection in place of the first answer to each write. */
export async function cuttingProxy(to) {
  const seen = new Set();
  return listening((incoming, answer) => {
    const { method, headers } = incoming;
    const id = headers["idempotency-key"];
    const forward = request(to + incoming.url.replace(/^\/db/, ""), { method, headers }, (from) => {
      if (id === undefined || seen.has(id)) {
        from.pipe(answer.writeHead(from.statusCode, from.headers));
      } else {
        seen.add(id);
        from.resume().on("end", () => incoming.socket.destroy());
      }
    });
    incoming.pipe(forward);
  });
}

/** Gives one answer after the other, `[status, headers, body]`, or none for null; keeps the heads of the requests. */
export async function scripted(answers) {
  const requests = [];
  const server = await listening((incoming, answer) => {
    requests.push(incoming);
    const next = answers.shift();
    if (next) answer.writeHead(next[0], next[1]).end(typeof next[2] === "string" ? next[2] : JSON.stringify(next[2]));
  });
  return { ...server, requests };
}

export async function eventually(what, holds) {
  for (const end = Date.now() + DEADLINE_MS; Date.now() < end;) {
    const found = await holds();
    if (found) return found;
    await new Promise((resolve) => setTimeout(resolve, 20));
  }
  throw new Error(`not in time: ${what}`);
}
