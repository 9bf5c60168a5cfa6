/** The cases that all clients share: clients/cases.json. */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, before, describe, test } from "node:test";

import * as standard from "../kvstore.js";
import * as node from "../node.js";
import { Server } from "./servers.js";

const cases = JSON.parse(readFileSync(new URL("../../cases.json", import.meta.url)));
let server, kv;

/** What a case means by its `$` members. */
function given(value, results) {
  if (value === null || typeof value !== "object") return value;
  if (value.$bytes) return new Uint8Array(Buffer.from(value.$bytes, "base64"));
  if (value.$revision) return results[value.$revision].revision;
  if (value.$cursor) return results[value.$cursor].nextCursor;
  if (value.$text) return value.$text.map((part) => (Array.isArray(part) ? part[0].repeat(part[1]) : part)).join("");
  if (Array.isArray(value)) return value.map((item) => given(item, results));
  return Object.fromEntries(Object.entries(value).map(([name, member]) => [name, given(member, results)]));
}

/** Entries and errors have more members than a case names; values must be equal. */
function matches(found, expected, at) {
  if (expected?.$any) return assert.ok(found !== undefined && found !== null, at);
  if (expected === null || typeof expected !== "object") return assert.equal(found ?? null, expected, at);
  if (Array.isArray(expected)) {
    assert.equal(found.length, expected.length, at);
    return expected.forEach((item, index) => matches(found[index], item, `${at}[${index}]`));
  }
  for (const [name, member] of Object.entries(expected)) {
    if (name === "value") assert.deepEqual(found.value, given(member), `${at}.value`);
    else matches(found[name], member, `${at}.${name}`);
  }
}

async function run({ call, args = [], options = {} }, results) {
  const values = [...args, options].map((value) => given(value, results));
  // `by` has a default, and stands before the options.
  if (call === "increment" && args.length === 1) values.splice(1, 0, undefined);
  if (call === "cached") return kv.cached(values[0], { waitMs: 0 }, () => values[1]);
  if (call === "hit") return kv.limiter(values[0], { limit: 1, windowMs: 600_000_000 }).hit(values[1]);
  if (call === "enqueue") return kv.queue(values[0]).add(values[1]).then(() => kv.queue(values[0]).length());
  if (call !== "list") return kv[call](...values);
  const entries = [];
  for await (const entry of kv.list(...values)) entries.push(entry);
  return entries;
}

describe("the shared cases over fetch", () => runCases(standard));
describe("the shared cases over node:http", () => runCases(node));

function runCases(client) {
  before(async () => {
    server = await Server.start();
    kv = new client.KvStore(server.url);
  });
  after(() => server.end());

  for (const { name, steps } of cases) {
    test(name, async () => {
      const results = {};
      for (const [index, step] of steps.entries()) {
        const at = `step ${index}, ${step.call}`;
        if (step.fails) {
          const { error, ...members } = step.fails;
          const thrown = await run(step, results).then(
            () => assert.fail(`${at} did not fail`),
            (thrown) => thrown,
          );
          assert.equal(thrown.name, error, `${at}: ${thrown.stack}`);
          matches(thrown, members, at);
        } else {
          const found = await run(step, results);
          if ("gives" in step) matches(found, step.gives, at);
          if (step.as) results[step.as] = found;
        }
      }
    });
  }
}
