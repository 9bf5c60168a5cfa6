// Tests what dialogs show, what they store, and that typing continues after them.

import assert from "node:assert/strict";
import { test } from "node:test";

import { DESKTOP, PHONE, eventually, openPage } from "./page.mjs";
import { call, createToken, get, put, revokeToken } from "./server.mjs";

const JSON_API = "application/vnd.api+json";

async function causeConflict(page, value = "theirs", type = undefined) {
  await put("note", value, type);
  await page.press("s", { control: true });
  await page.waitFor("#conflict");
}

async function logIn(page, token) {
  await page.waitFor("#token:focus");
  await page.type(token);
  await page.press("Enter");
}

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

const isSecretVisible = (page) => page.run("/secret/.test(document.body.innerText + document.title) || [...document.querySelectorAll('textarea')].some((area) => area.checkVisibility({ visibilityProperty: true }))");

/** Each row has a view, its place, and what to do there before the token is revoked. */
const VIEWS = [
  ["list and value", "k=secret"],
  ["dialog", "k=secret", (page) => page.chooseAction("#delete")],
  ["overview", "overview"],
  ["token list", "tokens"],
];

for (const [index, [name, place, prepare]] of VIEWS.entries()) {
  test(`the ${name} of a revoked token is hidden`, async () => {
    await put("secret", "secret ".repeat(20));
    const token = await createToken(`secret-${index}`, ["read", "write", "admin"]);
    const page = await openPage(place, { token });
    await page.until("$('main').innerText.includes('secret')");
    await prepare?.(page);

    await revokeToken(`secret-${index}`);
    await page.waitFor("#login");
    await page.screenshot(`revoked-${index}`);
    await page.until("!document.title.includes('secret')");
    assert.equal(await isSecretVisible(page), false);
  });
}

test("neither Escape nor a wrong token uncovers the data for a moment", async () => {
  await put("secret", "secret");
  const page = await openPage("k=secret", { screen: PHONE, token: await createToken("curious") });
  await page.waitFor("#text");
  await revokeToken("curious");
  await page.waitFor("#login");
  await page.run("window.closings = 0; addEventListener('beforetoggle', ({ newState }) => { closings += newState === 'closed'; }, true)");

  await page.press("Escape");
  await page.pressAgain();
  await logIn(page, "wrong");
  await page.until("closings > 0 || $('#token').selectionStart === 0");
  assert.equal(await page.run("closings"), 0);
  assert.equal(await isSecretVisible(page), false);

  await logIn(page, await createToken("welcome"));
  await page.until("!$('dialog')");
  assert.equal(await isSecretVisible(page), true);
});
