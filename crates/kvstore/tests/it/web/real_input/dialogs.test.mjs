// Tests what dialogs show and suggest, and that typing continues after them.

import assert from "node:assert/strict";
import { test } from "node:test";

import { DESKTOP, PHONE, openPage } from "./page.mjs";
import { call, createToken, put, revokeToken } from "./server.mjs";
import { causeConflict, logIn } from "./steps.mjs";

/** Each function opens a dialog from the editor, and returns to it. */
const DETOURS = {
  async "Continue editing"(page) {
    await causeConflict(page);
    await page.click("#conflict [value=cancel]");
  },
  async "Escape from a conflict"(page) {
    await causeConflict(page);
    await page.press("Escape");
  },
  async "Overwrite with mine"(page) {
    await causeConflict(page);
    await page.click("#conflict [value=mine]:enabled");
  },
  async "a canceled attempt to leave"(page) {
    await page.press("Escape");
    await page.click("#ask [value=cancel]");
  },
  async "a new login"(page, name) {
    await revokeToken(name);
    await logIn(page, await createToken(`${name}-again`));
  },
};

for (const screen of [DESKTOP, PHONE]) {
  for (const [index, [name, detour]] of Object.entries(DETOURS).entries()) {
    test(`typing continues at the caret after ${name} on a ${screen.name}`, async () => {
      const tokenName = `${screen.name}-${index}`;
      await put("note", "a");
      const page = await openPage("k=note", { screen, token: await createToken(tokenName) });
      await page.append("bd");
      await page.press("ArrowLeft");

      await detour(page, tokenName);
      await page.until("!$('dialog')");
      await page.type("c");
      assert.equal(await page.run("$('#text').value"), "abcd");
    });
  }
}

test("typing continues where a merge ended", async () => {
  await put("note", "a");
  const page = await openPage("k=note");
  await page.append("d");
  await causeConflict(page);
  await page.press("ArrowLeft");
  await page.type("b");
  await page.press("Escape");
  await page.type("c");
  assert.equal(await page.run("$('#text').value"), "abcd");
});

test("the focus returns to the menu that opened a dialog", async () => {
  await put("note", "a");
  const page = await openPage("k=note");
  await page.chooseAction("#rename");
  await page.click("#ask [value=cancel]");
  assert.ok(await page.has("#key-menu summary:focus"));
});

/** Returns the selectors whose elements are not completely inside the visible part of the dialog. */
const clipped = (page, selectors) => page.run(`const frame = $("dialog").getBoundingClientRect();
  ${JSON.stringify(selectors)}.filter((selector) => {
    const { top, bottom } = $(selector).getBoundingClientRect();
    return top < Math.max(0, frame.top) || bottom > Math.min(innerHeight, frame.bottom);
  })`);

const LANDSCAPE = { name: "phone-in-landscape", width: 720, height: 330, mobile: true };
const WHOLE_CONFLICT = ["#dialog-title", "#theirs", "#mine", "#conflict .actions"];

for (const [screen, visible] of [[PHONE, WHOLE_CONFLICT], [DESKTOP, WHOLE_CONFLICT], [LANDSCAPE, ["#dialog-title", "#theirs"]]]) {
  test(`a conflict shows ${visible.join(", ")} on a ${screen.name}`, async () => {
    await put("note", "line\n".repeat(screen === LANDSCAPE ? 1 : 16));
    const page = await openPage("k=note", { screen });
    await page.append("mine");
    await causeConflict(page);
    await page.screenshot("conflict");
    assert.deepEqual(await clipped(page, visible), []);
  });
}

test("the help opens at its title on a low screen", async () => {
  const page = await openPage("", { screen: LANDSCAPE });
  await page.press("?");
  await page.waitFor("dialog");
  assert.deepEqual(await clipped(page, ["#dialog-title"]), []);
});

for (const screen of [DESKTOP, PHONE]) {
  test(`a typed TTL replaces the suggested one on a ${screen.name}`, async () => {
    await put("note", "a", "text/plain", 3630);
    const page = await openPage("k=note", { screen });
    await page.click("#expiry");
    await page.waitFor("#answer:focus");
    await page.type("5m");
    assert.equal(await page.run("$('#answer').value"), "5m");
    await page.press("Enter");
    await page.waitForText("The key expires in 5 minutes.");
    const entry = await call("GET", "kv/note/");
    assert.equal(Math.round((Date.parse(entry.expires_at) - Date.parse(entry.updated_at)) / 1000), 300);
  });
}

for (const action of ["#rename", "#duplicate", "#change-type"]) {
  test(`typing replaces the suggestion of ${action}`, async () => {
    await put("note", "a");
    const page = await openPage("k=note");
    await page.chooseAction(action);
    await page.waitFor("#answer:focus");
    await page.type("new");
    assert.equal(await page.run("$('#answer').value"), "new");
  });
}

test("a TTL has each unit once, and the largest first", async () => {
  const page = await openPage("");
  const cases = { "59 minutes5m": null, "1 h 1 hour": null, "45 minutes1h": null, "1w 1d 1h 1m 1s": 694_861 };
  const parsed = await page.run(`import("../assets/admin/editing/durations.js").then(({ parseTtl }) =>
    Promise.all(${JSON.stringify(Object.keys(cases))}.map((text) => Promise.try(() => parseTtl(text).seconds).catch(() => null))))`);
  assert.deepEqual(parsed, Object.values(cases));
});
