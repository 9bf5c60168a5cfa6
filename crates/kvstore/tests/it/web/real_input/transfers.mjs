// The data and the steps that the tests of import, export and undo share.

import assert from "node:assert/strict";

import { call, kvstore, put, redis } from "./server.mjs";

const FUTURE = "4102444800123";
export const LIBRARY = "#!lua name=jobs\nredis.register_function('one', function() return 1 end)";

export const numbered = (count, make) => Array.from({ length: count }, (_, number) => make(number));

export async function clearStore() {
  await call("DELETE", "kv/?start=%01");
  await redis(["FUNCTION", "FLUSH"]);
}

/** Stores every kind of data that Undo can restore. */
export async function storeValues() {
  await put("spaced", ' {"id": 12345678901234567890, "n": 1.10} ', "application/json", 7200);
  await put("indented", "[\n 1\n]\n", "application/json");
  await put("escaped", '"\\u00e9\\/"', "application/json");
  await put("null", "null", "application/json");
  await put("empty", "");
  await put("db1:other", "1");
  await put("controls", "\u0001\b\f\u001f\u007f\u2028\r\n");
  await put("binary", new Uint8Array([255, 0, 128]), "image/png");
  await put("document", JSON.stringify(Object.fromEntries(numbered(2000, (number) => [`f${number}`, "value"]))), "application/json");

  const fields = numbered(2500, (number) => [`${number}`, `é ${number}`]).flat();
  const longHash = "h".repeat(300);
  await redis(
    ["HSET", "hash", "__proto__", "\u0000", ...fields], ["EXPIRE", "hash", 7200], ["HSET", longHash, ...fields],
    ["HSET", "small hash", "a", "1"], ["SET", "s".repeat(300), "v", "EX", 7200],
    ["RPUSH", "small list", "a", "a"], ["SADD", "small set", "a"], ["ZADD", "small zset", "inf", "a", "0.1", "b"], ["XADD", "small stream", "5-1", "a", "b"],
  );
}

/** Stores every kind of data that only an export can hold. */
export async function storeCollections() {
  const elements = numbered(2500, (number) => `element ${number}`);
  await redis(
    ["RPUSH", "list", ...elements], ["EXPIRE", "list", 7200], ["RPUSH", "l".repeat(300), ...numbered(200, (number) => `${number}`.repeat(3000))],
    ["SADD", "set", ...elements], ["ZADD", "zset", ...elements.flatMap((element, score) => [score / 7, element])],
    ["HSET", "ttls", "a", "1", "b", "2"], ["HPEXPIREAT", "ttls", FUTURE, "FIELDS", 1, "a"], ["EXPIRE", "ttls", 7200],
    ["HSET", "many ttls", "a", "1", ...elements, ...elements.toReversed()], ["HPEXPIREAT", "many ttls", FUTURE, "FIELDS", 1, "a"],
    ["XADD", "stream", "1-1", "a", "b"], ["XADD", "stream", "18446744073709551615-1", "c", "d"], ["XGROUP", "CREATE", "stream", "workers", "0"],
    ["XREADGROUP", "GROUP", "workers", "ada", "COUNT", 1, "STREAMS", "stream", ">"], ["XGROUP", "CREATE", "empty stream", "idle", "$", "MKSTREAM"],
    ["FUNCTION", "LOAD", LIBRARY],
  );
}

/** Returns the command line's export in a form that does not depend on the order of hashes and sets, which a copy need not keep. */
export function contents() {
  const lines = kvstore(["export"]).split("\n").filter(Boolean);
  const ordered = [];
  const unordered = [];
  for (const line of lines) {
    const { paged, value, append, ...others } = JSON.parse(line);
    const elements = paged ? Object.entries(value) : ["hash", "set"].includes(append?.type) && append.elements;
    if (elements) unordered.push(...elements.map((element) => JSON.stringify([others, paged, append?.type, element])));
    else ordered.push(line);
  }
  return [...ordered, ...unordered.toSorted()];
}

/** Compares two long lists, and reports only their first difference. */
export function assertSameLines(actual, expected) {
  for (const [at, line] of expected.entries()) assert.ok(actual[at] === line, `expected ${line.slice(0, 200)}…${line.slice(-100)}\nfound ${actual[at]?.slice(0, 200)}…${actual[at]?.slice(-100)}`);
  assert.equal(actual.length, expected.length);
}

export async function chooseFromList(page, selector) {
  await page.click("#list-menu summary");
  await page.click(selector);
}

/** Chooses a file, and returns the text of the dialog once that has checked the file. */
export async function openImport(page, name, text) {
  await page.click("#list-menu summary");
  await page.chooseFile("#import", name, text);
  await page.waitFor("#import-sample, #import-fault");
  return page.run("$('#import-form').innerText");
}

/** Waits for the message that ends an action, and returns it. */
export async function finalMessage(page) {
  await page.until("!$('#message').hidden && !$('#message span').innerText.endsWith('…') && !$('.progress')");
  return page.run("$('#message span').innerText");
}

/** Lets some requests with this part of a URL pass, and holds the next one until the test calls `release()` in the page. */
export const holdRequest = (page, part, passing) => page.run(`const send = fetch;
  let count = 0;
  window.release = null;
  window.fetch = async (url, options) => {
    if (url.includes(${JSON.stringify(part)}) && count++ === ${passing}) await new Promise((resolve) => { window.release = resolve; });
    // A held request must not time out.
    return send(url, options.method ? { ...options, signal: undefined } : options);
  }`);
