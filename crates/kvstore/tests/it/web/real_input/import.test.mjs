// Tests that the page imports a file exactly, or refuses it and names the command that can import it.

import assert from "node:assert/strict";
import { beforeEach, test } from "node:test";

import { openPage } from "./page.mjs";
import { createToken, get, kvstore, put, redis } from "./server.mjs";
import { assertSameLines, clearStore, contents, finalMessage, holdRequest, LIBRARY, numbered, openImport, storeCollections, storeValues } from "./transfers.mjs";

const LIBRARY_LINE = `${JSON.stringify({ function_library: LIBRARY })}\n`;

beforeEach(clearStore);

/** Imports a file, and returns the text of the dialog and the final message. */
async function importFile(place, name, text, options) {
  const page = await openPage(place, options);
  const dialog = await openImport(page, name, text);
  assert.equal(await page.has("#import-fault"), false, dialog);
  await page.screenshot("import");
  await page.click("#import-ok");
  return { dialog, message: await finalMessage(page) };
}

async function assertRefused(page, name, text, reason) {
  assert.match(await openImport(page, name, text), reason);
  assert.equal(await page.run("$('#import-ok').disabled"), true);
  await page.click("#import-form [value=cancel]");
}

for (const [name, store] of [["values", storeValues], ["collections and libraries", storeCollections]]) {
  test(`the command line's export of ${name} is imported exactly`, async () => {
    await store();
    const expected = contents();
    const file = kvstore(["export"]);
    await clearStore();

    assert.match((await importFile("", "kvstore.ndjson", file)).message, /^\d+ entries stored\.$/u);
    assertSameLines(contents(), expected);
  });
}

test("a file that has only a library does not become a key", async () => {
  const { dialog } = await importFile("", "kvstore.json", LIBRARY_LINE);
  assert.match(dialog, /1 library of Redis functions/u);
  assert.equal(kvstore(["export"]), LIBRARY_LINE);
});

test("nothing is stored if the token may not store a library", async () => {
  const token = await createToken("folder", ["read", "write"], ["a/"]);
  const { message } = await importFile("p=a/", "kvstore.ndjson", `{"key":"a/1","value":"1"}\n${LIBRARY_LINE}`, { token });
  assert.match(message, /use kvstore import\. Nothing is stored\.$/u);
  assert.equal(kvstore(["export"]), "");
});

for (const [name, text] of [["a.csv", "Key,Value\na,new\n"], ["a.json", '{"a":"new"}'], ["export.ndjson", '{"key":"db1:a","value":"new"}\n']]) {
  test(`${name} is imported into the open database`, async () => {
    await put("a", "old");
    await importFile("p=db1:", name, text);
    assert.deepEqual([await get("a"), await get("db1:a")], ["old", "new"]);
  });
}

test("keys of another database than the open one are refused", async () => {
  const text = "key,value\na,1\ndb1:b,2\n";
  await assertRefused(await openPage("p=db1:"), "a.csv", text, /Row 2: the key "a" belongs to database 0, but database 1 is open/u);
  await assertRefused(await openPage("db=0"), "a.csv", text, /Row 3: the key "db1:b" belongs to database 1, but database 0 is open/u);
});

for (const [name, text, key, value] of [
  ["a row that is named like a total", "name,arguments\nAVG,1\nSUM,1\n", "SUM", '{"arguments":"1"}'],
  ["a row that is named like its column", "id,name\nhu,Hungarian\nid,Indonesian\n", "id", '{"name":"Indonesian"}'],
  ["a repeated row", "key,value\na,1\nb,2\na,1\n", "a", "1"],
  ["a quoted key with a space", 'key,value\n"ab ",x\n', "ab%20", "x"],
]) {
  test(`${name} is stored unchanged`, async () => {
    await importFile("", "a.csv", text);
    assert.equal(await get(key), value);
  });
}

test("a refusal names the option that accepts its loss", async () => {
  const page = await openPage("");
  for (const [name, text, reason] of [
    ["a.csv", "key,value,<b>by</b>\na,1,ada\n", /"<b>by<\/b>".*kvstore import --accept-loss extra-fields/u],
    ["a.ndjson", '{"key":"a","value":"1","owner":"ada"}\n', /"owner".*kvstore import --accept-loss extra-fields/u],
    ["a.csv", "key,value\na,1\na,2\n", /kvstore import --accept-loss repeated-keys/u],
    ["a.csv", "key,value,expires_at\na,1,2100-01-01 10:00\n", /kvstore import --accept-loss time-zones/u],
    ["a.json", '[{"key":"a","flags":7,"value":"dg=="}]', /kvstore import --accept-loss metadata/u],
    ["a.tsv", "key\tvalue\na\tC:\\temp\\new\n", /--format tsv/u],
    ["a.ndjson", '{"large":true,"key":"a","value":"1"}\n', /too large for the browser; use kvstore import/u],
  ]) await assertRefused(page, name, text, reason);
});

test("the dialog says how many keys can be evicted", async () => {
  const { dialog } = await importFile("", "a.csv", "key,value\ncache:a,1\ncache:b,2\nc,3\n");
  assert.match(dialog, /2 keys will be stored in the server's cache/u);
});

test("an import shows its progress, and warns before the page is left", async () => {
  const page = await openPage("");
  await openImport(page, "a.csv", `key,value\n${numbered(600, (number) => `${number},1\n`).join("")}`);
  await holdRequest(page, "/batch/", 1);
  await page.click("#import-ok");
  await page.until("release");

  assert.equal(await page.reload(), true);
  await page.waitForText("Import: 500 of 600 entries stored…");
  await page.run("release()");
  assert.equal(await finalMessage(page), "600 entries stored.");
  assert.deepEqual(await redis(["DBSIZE"]), [600]);
  assert.equal(await page.reload(), false);
});
