// Tests that the page stores only valid JSON under a JSON media type.

import assert from "node:assert/strict";
import { test } from "node:test";

import { PHONE, eventually, openPage } from "./page.mjs";
import { call, get, put } from "./server.mjs";
import { causeConflict } from "./steps.mjs";

const JSON_API = "application/vnd.api+json";

for (const [own, theirs] of [[JSON_API, JSON_API], ["application/json", "application/json"], ["text/plain", "Application/LD+JSON; charset=utf-8"]]) {
  test(`a conflict of ${own} with ${theirs} is overwritten only with valid JSON`, async () => {
    await put("note", "1", own);
    const page = await openPage("k=note", { screen: PHONE });
    await page.append("2");
    await causeConflict(page, "3", theirs);
    await page.type("x");
    await page.waitFor("#conflict [value=theirs]:enabled");
    await page.screenshot("conflict-mistake");
    assert.ok(await page.has("#conflict [value=mine]:disabled"));
    assert.match(await page.run("$('#conflict').innerText"), /Line 1, column 1/u);

    await page.press("Backspace");
    await page.click("#conflict [value=mine]:enabled");
    await eventually("the overwritten value", async () => (await get("note")) === "12");
  });
}

/** Each function tries to store something other than JSON under a JSON media type. */
const INVALID_WRITES = {
  async "a new key"() {
    const page = await openPage("new");
    await page.type("note");
    await page.append("{");
    await page.click("#type");
    await page.type(JSON_API);
    await page.press("Enter");
    return page;
  },
  async "an emptied value"() {
    await put("note", "1", JSON_API);
    const page = await openPage("k=note");
    await page.append("");
    await page.press("Backspace");
    await page.click("#save");
    return page;
  },
  async "a change of the type"() {
    await put("note", "{");
    const page = await openPage("k=note");
    await page.chooseAction("#change-type");
    await page.waitFor("#answer:focus");
    await page.press("a", { control: true });
    await page.type(JSON_API);
    await page.press("Enter");
    return page;
  },
  async "a dropped file"() {
    await put("note", "1", JSON_API);
    const page = await openPage("k=note");
    await page.waitFor("#text");
    await page.run(`const dataTransfer = new DataTransfer();
      dataTransfer.items.add(new File(["{"], "broken"));
      $("#value").dispatchEvent(new DragEvent("drop", { dataTransfer, bubbles: true }))`);
    await page.click("#ask-ok");
    return page;
  },
};

for (const [name, write] of Object.entries(INVALID_WRITES)) {
  test(`${name} stores no invalid JSON`, async () => {
    await put("note", "1");
    await call("DELETE", "kv/note/");
    const page = await write();
    await page.until(`$("#message.bad") || /^(Saved|Replaced)/.test($("#message").innerText) || $(".facts")?.innerText.includes("version 2")`);
    assert.match(await page.run("$('#message').innerText"), /requires valid JSON/u);

    const { results: [entry] } = await call("GET", "kv/?start=note&end=note");
    assert.equal(entry?.version, name === "a new key" ? undefined : 1);
  });
}

for (const type of ["application/x-ndjson", "application/json5"]) {
  test(`a value of ${type} need not be one JSON document`, async () => {
    await put("note", "1\n", type);
    const page = await openPage("k=note");
    await page.append("2");
    assert.equal(await page.has(".mistake"), false);
    await page.click("#save");
    await eventually("the saved value", async () => (await get("note")) === "1\n2");
  });
}
