// The steps that several test scripts share.

import { put } from "./server.mjs";

export async function causeConflict(page, value = "theirs", type = undefined) {
  await put("note", value, type);
  await page.press("s", { control: true });
  await page.waitFor("#conflict");
}

export async function logIn(page, token) {
  await page.waitFor("#token:focus");
  await page.type(token);
  await page.press("Enter");
}
