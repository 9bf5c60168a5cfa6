// Tests that the page hides the data of a revoked token.

import assert from "node:assert/strict";
import { test } from "node:test";

import { PHONE, openPage } from "./page.mjs";
import { createToken, put, revokeToken } from "./server.mjs";
import { logIn } from "./steps.mjs";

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
