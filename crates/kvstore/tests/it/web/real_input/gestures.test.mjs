// Tests that the second half of a double click, double tap or repeated key does not act on what the first half has uncovered.

import assert from "node:assert/strict";
import { test } from "node:test";

import { DESKTOP, PHONE, eventually, openPage } from "./page.mjs";
import { createToken, get, put } from "./server.mjs";

async function openNote(screen) {
  await put("note", "start");
  return openPage("k=note", { screen });
}

async function editNote(screen) {
  const page = await openNote(screen);
  await page.append("!");
  return page;
}

async function editChangedNote(screen) {
  const page = await editNote(screen);
  await put("note", "theirs");
  return page;
}

async function openKeyMenu(screen) {
  const page = await openNote(screen);
  await page.click("#key-menu summary");
  return page;
}

async function openListMenu(screen) {
  await put("note", "start");
  const page = await openPage("", { screen });
  await page.click("#list-menu summary");
  return page;
}

async function openTokens(screen) {
  await createToken(screen.name);
  return openPage("tokens", { screen });
}

/** Each row has the preparation, the control that opens a dialog, and the dialog's button under the pointer. */
const OPENERS = [
  [editChangedNote, "#save", "#conflict [value=mine]:enabled"],
  [editNote, "#close", "#ask-ok"],
  [openKeyMenu, "#delete", "#ask-ok"],
  [openListMenu, "#delete-range", "#ask-ok"],
  [openTokens, "#tokens button", "#ask-ok"],
];

for (const screen of [DESKTOP, PHONE]) {
  for (const [prepare, opener, button] of OPENERS) {
    test(`a double click on ${opener} does not press ${button} on a ${screen.name}`, async () => {
      const page = await prepare(screen);
      await page.moveDialog(button, await page.click(opener));
      await page.clickAgain();
      assert.ok(await page.has("dialog[open]"));
    });
  }

  test(`a double click on Continue editing does not press Discard behind it on a ${screen.name}`, async () => {
    const page = await editChangedNote(screen);
    const discard = await page.centerOf("#cancel");
    await page.press("s", { control: true });
    await page.moveDialog("#conflict [value=cancel]", discard);
    await page.click("#conflict [value=cancel]");
    await page.waitFor("#cancel:enabled");
    await page.clickAgain();
    assert.equal(await page.run("$('#text').value"), "start!");
  });

  test(`a later click at the same place answers the dialog on a ${screen.name}`, async () => {
    const page = await openKeyMenu(screen);
    await page.moveDialog("#ask-ok", await page.click("#delete"));
    await page.click("#ask-ok");
    await eventually("the deletion", async () => (await get("note")) === null);
  });
}

test("a click that was meant for the editor does not answer a conflict", async () => {
  const page = await editChangedNote(DESKTOP);
  // The page's clock stands still, so the click arrives in the first moment of the dialog.
  await page.run("const schedule = setTimeout; window.setTimeout = (work, delay, ...rest) => (delay > 200 ? 0 : schedule(work, delay, ...rest))");
  await page.press("s", { control: true });
  for (const choice of ["mine", "theirs"]) {
    await page.click(`#conflict [value=${choice}]`);
    assert.ok(await page.has("dialog[open]"), choice);
  }
});

test("a double click on Undo restores one deletion", async () => {
  const page = await openPage("");
  await page.run(`window.undone = [];
    import("../assets/admin/dialogs.js").then(({ offerUndo }) => {
      for (const name of ["1", "2"]) offerUndo("Deleted.", async () => undone.push(name), { stays: true });
    })`);
  await page.click(".undo + .undo button");
  await page.clickAgain();
  assert.deepEqual(await page.run("undone"), ["2"]);
});

/** Each function presses a key, waits for its effect, and lets the key repeat. */
const REPETITIONS = {
  async held(page, key, effect) {
    await page.hold(key);
    await page.until(effect);
    await page.repeatAndRelease();
  },
  async doubled(page, key, effect) {
    await page.press(key);
    await page.until(effect);
    await page.pressAgain();
  },
};

/** Moves the focus with the Tab key. */
const tabTo = (page, selector) => eventually(`the focus on ${selector}`, async () => {
  await page.press("Tab");
  return page.has(`${selector}:focus`);
});

for (const [name, repeat] of Object.entries(REPETITIONS)) {
  for (const action of ["#delete", "#rename"]) {
    test(`a ${name} Enter on ${action} leaves its dialog open`, async () => {
      const page = await openKeyMenu(DESKTOP);
      await tabTo(page, action);
      await page.run("window.closings = 0; addEventListener('beforetoggle', ({ newState }) => { closings += newState === 'closed'; }, true)");
      await repeat(page, "Enter", "$('dialog[open]')");
      assert.deepEqual(await page.run("[closings, $('dialog[open]') !== null]"), [0, true]);
    });
  }

  test(`a ${name} Enter does not dismiss a new token`, async () => {
    const page = await openPage("tokens");
    await page.click("#create-token");
    await page.waitFor("#token-name:focus");
    await page.type(name);
    await repeat(page, "Enter", "$('#made-token')");
    assert.ok(await page.has("#made-token"));
  });

  for (const key of ["Enter", "Escape"]) {
    test(`a ${name} ${key} that closes a dialog does not reach the editor`, async () => {
      const page = await editChangedNote(DESKTOP);
      await page.press("s", { control: true });
      await page.waitFor("#conflict");
      await tabTo(page, "#conflict [value=cancel]");
      await repeat(page, key, "!$('dialog')");
      await page.type("?");
      assert.deepEqual(await page.run("[$('#text').value, location.hash, $('dialog')]"), ["start!?", "#k=note", null]);
    });
  }
}

test("a held Enter on Save adds no lines to the value", async () => {
  const page = await editNote(DESKTOP);
  await tabTo(page, "#save");
  await REPETITIONS.held(page, "Enter", "!$('#save')");
  assert.equal(await page.run("$('#text').value"), "start!");
});

test("a held Enter in the editor adds lines", async () => {
  const page = await editNote(DESKTOP);
  await REPETITIONS.held(page, "Enter", "true");
  assert.equal(await page.run("$('#text').value"), "start!\n\n\n\n");
});
