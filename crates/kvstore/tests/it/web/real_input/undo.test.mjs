// Tests that Undo restores keys exactly, and that neither Undo nor a rename loses anything silently.

import assert from "node:assert/strict";
import { beforeEach, test } from "node:test";

import { openPage } from "./page.mjs";
import { get, kvstore, put, redis } from "./server.mjs";
import { assertSameLines, chooseFromList, clearStore, contents, finalMessage, holdRequest, numbered, storeValues } from "./transfers.mjs";

/** Keeps the offer of Undo, because a busy machine may need more than its ten seconds. */
const KEEP_OFFER = "const later = setTimeout; window.setTimeout = (call, ms) => ms !== 10_000 && later(call, ms)";

beforeEach(clearStore);

async function deleteAll() {
  const page = await openPage("");
  await page.run(KEEP_OFFER);
  await chooseFromList(page, "#delete-range");
  await page.waitFor("#ask-ok");
  if (await page.has("#answer")) await page.type("delete");
  await page.click("#ask-ok");
  await page.waitFor(".undo button");
  return page;
}

const storeHash = (count) => redis(["HSET", "hash", ...numbered(count, (number) => [`field ${number}`, "value"]).flat()]);

test("Undo restores bytes, expiry times, long names and paged hashes", async () => {
  await storeValues();
  const expected = contents();
  const page = await deleteAll();

  await page.click(".undo button");
  assert.equal(await finalMessage(page), "17 keys restored.");
  assertSameLines(contents(), expected);
});

test("Undo keeps a value that has replaced a paged hash", async () => {
  await storeHash(2000);
  const page = await deleteAll();
  await put("hash", "newer");

  await page.click(".undo button");
  assert.equal(await finalMessage(page), "0 keys restored. 1 key had been written again and kept the newer value.");
  assert.equal(await get("hash"), "newer");
});

test("Undo restores a bitmap whose JSON is larger than a request", async () => {
  const lastBit = 8 * (11 << 20) - 1;
  await redis(["SETBIT", "bitmap", lastBit, 1]);
  const page = await openPage("k=bitmap");
  await page.run(KEEP_OFFER);
  await page.chooseAction("#delete");
  await page.click("#ask-ok");

  await page.click(".undo button");
  assert.equal(await finalMessage(page), "1 key restored.");
  assert.deepEqual(await redis(["STRLEN", "bitmap"], ["GETBIT", "bitmap", lastBit]), [11 << 20, 1]);
});

test("Undo shows its progress, warns before the page is left, and reports an interruption", async () => {
  kvstore(["import", "-"], numbered(600, (number) => `{"key":"${number}","value":"1"}\n`).join(""));
  const page = await deleteAll();
  await holdRequest(page, "/batch/", 1);
  await page.click(".undo button");
  await page.until("release");

  assert.equal(await page.reload(), true);
  await page.waitForText("Undo: 500 of 600 keys restored…");
  await page.screenshot("undo");
  await page.reload({ insists: true });
  await page.waitForText("Undo was interrupted because the page was left. Its last progress was: 500 of 600 keys restored.");
});

// The page shows only the larger hash as a table.
for (const [action, count, command] of [["#rename", 3000, "RENAME"], ["#duplicate", 1000, "COPY"]]) {
  test(`a paged hash of ${count} fields needs ${command}`, async () => {
    await storeHash(count);
    const page = await openPage("k=hash");
    await page.waitFor("#elements, #text");
    await page.chooseAction(action);
    await page.until("$('#answer') || !$('#message').hidden");
    if (await page.has("#answer")) {
      await page.type("other");
      await page.click("#ask-ok");
    }

    await page.until("!$('#message').hidden || location.hash.includes('other')");
    assert.equal(await get("other"), null);
    assert.match(await finalMessage(page), new RegExp(`Use the Redis command ${command}`, "u"));
  });
}
