// Tests that the page exports one snapshot exactly as the command line does, or saves no file.

import assert from "node:assert/strict";
import { beforeEach, test } from "node:test";

import { openPage } from "./page.mjs";
import { createToken, kvstore, put, redis } from "./server.mjs";
import { assertSameLines, chooseFromList, clearStore, finalMessage, holdRequest, LIBRARY, storeCollections, storeValues } from "./transfers.mjs";

/** Keeps the download in `saved` instead of writing a file. */
const KEEP_DOWNLOAD = "window.saved = null; URL.createObjectURL = (blob) => { saved = blob; return ''; }; HTMLAnchorElement.prototype.click = () => {}";

beforeEach(clearStore);

/** Completes the export dialog, and returns the final message and the text of any file. */
async function confirmExport(page, ...choices) {
  await page.run(KEEP_DOWNLOAD);
  for (const control of [...choices, "#export-ok"]) await page.click(control);
  const message = await finalMessage(page);
  return { message, file: await page.run("saved && saved.text()") };
}

/** Lets a function in the page replace the response to the export. It receives the text of the real response. */
const alterResponse = (page, alter) => page.run(`const send = fetch;
  window.fetch = async (url, options) => {
    const response = await send(url, options);
    return url.includes("/export/") ? (${alter})(await response.text()) : response;
  }`);

test("NDJSON equals the command line's export", async () => {
  await storeValues();
  await storeCollections();
  const page = await openPage("");
  await chooseFromList(page, "#export");

  const { message, file } = await confirmExport(page);
  assertSameLines(file.split("\n"), kvstore(["export"]).split("\n"));
  assert.equal(message, "26 entries exported.");
});

test("a write during an export changes neither the file nor its success", async () => {
  await redis(["RPUSH", "jobs", ...Array(200).fill("job")], ["SET", "count", 200]);
  const expected = kvstore(["export"]);
  const page = await openPage("");
  await page.run(`const send = fetch;
    const write = { method: "POST", body: '[["LPOP", "jobs"], ["DECR", "count"]]' };
    window.fetch = async (url, options) => {
      const response = await send(url, options);
      if (/export|redis_names/.test(url)) await send("../v1/redis/pipeline/", { ...write, headers: { ...options.headers, "Content-Type": "application/json" } });
      return response;
    }`);
  await chooseFromList(page, "#export");

  assert.deepEqual(await confirmExport(page), { message: "2 entries exported.", file: expected });
  assert.deepEqual(await redis(["LLEN", "jobs"]), [199]);
});

test("selected keys need only the permission for their folder, and omit the keys between them", async () => {
  // JavaScript sorts the last two names in the opposite order.
  for (const name of ["a", "\ufb01", "\u{1F600}"]) await put(encodeURIComponent(`f/${name}`), "1");
  await put("f/b", "2");
  const page = await openPage("p=f/", { token: await createToken("reader", ["read"], ["f/"]) });
  await page.until("document.querySelectorAll('.row input').length === 4");
  await page.run("document.querySelectorAll('.row input').forEach((box, at) => { box.id = `box-${at}`; })");
  for (const at of [0, 2, 3]) await page.click(`#box-${at}`);
  await page.click("#export-selected");

  const { file } = await confirmExport(page);
  assert.equal(file, kvstore(["export"]).replace(/.*"f\/b".*\n/u, ""));
});

for (const [name, alter, reason] of [
  ["a response without its closing line", (text) => new Response(text.replace('{"kind":"end"}\n', "")), /ended before the export was complete/u],
  ["a broken connection", () => new Response(new ReadableStream({ pull: (stream) => stream.error(new TypeError()) })), /ended before the export was complete/u],
  ["an error line", (text) => new Response(text.replace('"end"', '"error","problem":{"detail":"It failed."}')), /^It failed\. No file was saved\./u],
  ["a store without snapshots", () => new Response("{}", { status: 501 }), /Use kvstore export --allow-changes\.$/u],
]) {
  test(`${name} yields no file`, async () => {
    await put("a", "1");
    const page = await openPage("");
    await alterResponse(page, alter);
    await chooseFromList(page, "#export");

    const { message, file } = await confirmExport(page);
    assert.match(message, reason);
    assert.equal(file, null);
  });
}

for (const [name, command] of [["libraries", ["FUNCTION", "LOAD", LIBRARY]], ["long Redis name", ["SET", "n".repeat(300), "1"]]]) {
  test(`CSV does not silently lose the ${name}`, async () => {
    await redis(command);
    const page = await openPage("");
    await chooseFromList(page, "#export");

    const { message, file } = await confirmExport(page, "[value=entries]");
    assert.match(message, new RegExp(`${name}.*kvstore export --format csv`, "u"));
    assert.equal(file, null);
  });
}

test("an export shows its progress, and warns before the page is left", async () => {
  await put("a", "1");
  const page = await openPage("");
  await page.run(KEEP_DOWNLOAD);
  await chooseFromList(page, "#export");
  await holdRequest(page, "/export/", 0);
  await page.click("#export-ok");
  await page.until("release || saved");

  assert.equal(await page.reload(), true);
  await page.waitFor(".progress");
  await page.run("release()");
  assert.equal(await finalMessage(page), "1 entry exported.");
});
