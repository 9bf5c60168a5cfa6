// Tests that the list and the Overview page describe the stored data correctly.

import assert from "node:assert/strict";
import { test } from "node:test";

import { eventually, openPage } from "./page.mjs";
import { call, createToken, put, redis } from "./server.mjs";

const numbers = (length) => Array.from({ length }, (_, number) => number);

test("the entry cache is not presented as the cache under --cache-prefix", async () => {
  const page = await openPage("overview");
  await page.waitForText("Evictable keys");
  await page.screenshot("tiles");
  const tiles = await page.run("$('.summary').innerText");
  assert.doesNotMatch(tiles, /cache/iu);
  assert.match(tiles, /Reads from RAM/u);
});

const fields = (count) => numbers(count).map((number) => [`field${number}`, "v".repeat(1000)]);

for (const [key, count, label] of [["small", 1, "JSON object"], ["paged", 100, "hash"], ["huge", 1100, "hash"], ["document", 100, "JSON object"]]) {
  test(`the list and the panel call the ${key} key a ${label}`, async () => {
    if (key === "document") await put(`types/${key}`, JSON.stringify(Object.fromEntries(fields(count))), "application/json");
    else await redis(["HSET", `types/${key}`, ...fields(count).flat()]);

    const page = await openPage(`p=types/&k=types/${key}`);
    await page.until(`[$("#value-type"), $("#list [aria-current] .type")].every((type) => type?.textContent === "${label}")`);
  });
}

test("a search by newest first sorts all matches", async () => {
  const items = numbers(900).map((number) => ({ key: `jobs/${number % 2 ? "mail" : "post"}-${1000 + number}`, value: "" }));
  await call("POST", "kv/batch/", JSON.stringify({ items }));
  // These keys are on neither the first nor the last page of their search.
  for (const name of ["mail-1451", "post-1450"]) await put(`jobs/${name}`, "newer");

  for (const search of ["mail", "ail", "m*1*"]) {
    const page = await openPage(`p=jobs/&q=${search}&o=newest`);
    await page.until(`/^[1-9].* found[^…]*$/.test($("#total").innerText)`);
    assert.deepEqual(await page.run("[$('#total').innerText, $('#list .key a').textContent]"), ["450 found, all keys searched", "mail-1451"]);
  }
});

test("a search by newest first follows the changes of its matches only", async () => {
  await put("live/mail-1", "");
  const page = await openPage("p=live/&q=mail&o=newest");
  await page.waitForText("all keys searched");
  for (const name of ["mail-2", "post-1", "mail-0"]) await put(`live/${name}`, "");
  await page.until("[...document.querySelectorAll('#list .key a')].map((link) => link.textContent).join() === 'mail-0,mail-2,mail-1'");
});

test("busy lists do not hide shorter queues that grow", async () => {
  const busy = numbers(40).map((number) => `work/busy${number}`);
  await redis(...busy.map((key) => ["RPUSH", key, ...numbers(1000)]), ["RPUSH", "work/backlog", ...numbers(200)]);
  // The token has two prefixes, so the page cannot list all keys at once.
  const page = await openPage("overview", { token: await createToken("worker", ["read"], ["other/", "work/"]) });
  // The pause between two scans grows with their duration, so it could take minutes on a busy machine.
  await page.run("const schedule = setTimeout; window.setTimeout = (work, delay, ...rest) => schedule(work, Math.min(delay, 500), ...rest)");

  const growing = "[...document.querySelectorAll('#queues tr:has(.growing) a')].map((link) => link.textContent).sort().join()";
  await eventually("both growing queues", async () => {
    await redis(["RPUSH", "work/backlog", "job"], ["RPUSH", "work/new", "job"], ...busy.map((key) => ["LSET", key, 0, Date.now()]));
    await page.run("new Promise((resolve) => { setTimeout(resolve, 300); })");
    return (await page.run(growing)) === "work/backlog,work/new";
  });
  await page.centerOf("#queues");
  await page.screenshot("growing-queues");
});
