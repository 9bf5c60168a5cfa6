// A tab with the data browser, operated with the events of a real mouse, touch screen and keyboard.

import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

import { nextEvent, send, writeTemporaryFile } from "./chromium.mjs";
import { ROOT_TOKEN, SERVER } from "./server.mjs";

/** @typedef {{name: string, width: number, height: number, mobile: boolean}} Screen */
/** @typedef {{x: number, y: number}} Point */

export const DESKTOP = { name: "desktop", width: 960, height: 900, mobile: false };
export const PHONE = { name: "phone", width: 390, height: 720, mobile: true };

const DEADLINE_MS = 60_000;
/** A user who means to press the same place or key again takes this long to read what has appeared. */
const READING_MS = 750;
const REPETITION_MS = 300;
const CONTROL = 2;
const KEY_CODES = { Backspace: 8, Tab: 9, Enter: 13, Escape: 27, End: 35, ArrowLeft: 37 };

/** @type {(what: string, isMet: () => Promise<unknown>) => Promise<void>} */
export async function eventually(what, isMet) {
  const deadline = performance.now() + DEADLINE_MS;
  while (!(await isMet())) {
    if (performance.now() > deadline) throw new Error(`timed out waiting for ${what}`);
    await sleep(20);
  }
}

/** @type {Promise<Page> | undefined} All tests of a script share one tab, because opening one takes longer than most tests. */
let sharedTab;

/** @type {(place: string, options?: {screen?: Screen, token?: string}) => Promise<Page>} */
export async function openPage(place, { screen = DESKTOP, token = ROOT_TOKEN } = {}) {
  sharedTab ??= send("Target.createTarget", { url: `${SERVER}/kv-store/assets/icon.svg` })
    .then(({ targetId }) => send("Target.attachToTarget", { targetId, flatten: true }))
    .then(({ sessionId }) => new Page(sessionId));
  const page = await sharedTab;
  await page.load(place, screen, token);
  return page;
}

class Page {
  #session;
  #screen = DESKTOP;
  #loads = 0;
  /** @type {{point?: Point, key?: string, time?: number}} */
  #last = {};

  constructor(session) {
    this.#session = session;
  }

  #send(method, parameters) {
    return send(method, parameters, this.#session);
  }

  async load(place, screen, token) {
    this.#screen = screen;
    this.#last = {};
    this.#loads += 1;
    const { width, height, mobile } = screen;
    await this.#send("Emulation.setDeviceMetricsOverride", { width, height, mobile, deviceScaleFactor: 1 });
    await this.#send("Emulation.setTouchEmulationEnabled", { enabled: mobile });

    // The previous test may have left an unsaved edit, which must not stop the navigation.
    await this.until(`location.origin === ${JSON.stringify(SERVER)}`);
    await this.run(`sessionStorage.setItem("kvstore-token", ${JSON.stringify(token)});
      BeforeUnloadEvent.prototype.preventDefault = () => {};
      window.isStale = true`);
    // A URL that differs only in its fragment would not load the page again.
    await this.#send("Page.navigate", { url: `${SERVER}/kv-store/admin/${this.#loads % 2 ? "" : "?"}#${place}` });
    await this.until("!window.isStale && document.querySelector('main')");
    await this.run("window.clicks = 0; addEventListener('click', () => { clicks += 1; }, true)");
  }

  /** Returns the value of a script. In it, `$` finds an element. */
  async run(script) {
    const expression = `{ const $ = (selector) => document.querySelector(selector); ${script} }`;
    const { result, exceptionDetails } = await this.#send("Runtime.evaluate", { expression, returnByValue: true, awaitPromise: true });
    if (exceptionDetails) throw new Error(`${script}: ${exceptionDetails.exception?.description}`);
    return result.value;
  }

  /** Waits until an expression is true. It may fail in the meantime, for example during a navigation. */
  until(expression) {
    return eventually(expression, () => this.run(`Boolean(${expression})`).catch(() => false));
  }

  waitFor(selector) {
    return this.until(`$(${JSON.stringify(selector)})`);
  }

  waitForText(text) {
    return this.until(`document.body.innerText.includes(${JSON.stringify(text)})`);
  }

  has(selector) {
    return this.run(`$(${JSON.stringify(selector)}) !== null`);
  }

  /** @returns {Promise<Point>} */
  async centerOf(selector) {
    await this.waitFor(selector);
    return this.run(`const element = $(${JSON.stringify(selector)});
      element.scrollIntoView({ block: "nearest" });
      const { x, y, width, height } = element.getBoundingClientRect();
      ({ x: x + width / 2, y: y + height / 2 })`);
  }

  /** Moves the topmost dialog so that one of its controls is at a point, which is the worst case of any layout. */
  async moveDialog(selector, point) {
    const { x, y } = await this.centerOf(selector);
    await this.run(`$(${JSON.stringify(selector)}).closest("dialog").style.translate = "${point.x - x}px ${point.y - y}px"`);
  }

  /** Clicks or taps an element on purpose, and returns where. */
  async click(selector) {
    const point = await this.centerOf(selector);
    const { point: last } = this.#last;
    if (last && Math.hypot(point.x - last.x, point.y - last.y) < 50) await sleep(READING_MS);
    await this.#clickAt(point, Date.now());
    return point;
  }

  /** Completes a double click. The event carries the time of one, however late a busy machine sends it. */
  clickAgain() {
    const { point: { x, y }, time } = this.#last;
    const slip = this.#screen.mobile ? 6 : 1;
    return this.#clickAt({ x: x + slip, y: y - slip }, Math.min(Date.now(), time + REPETITION_MS));
  }

  async #clickAt(point, time) {
    const clicks = await this.run("clicks");
    // Both events are sent at once, so that a busy machine cannot turn a tap into a long press.
    await Promise.all([this.#pointer("down", point, time), this.#pointer("up", point, time)]);
    // A tap becomes a click only after the touch has been acknowledged.
    if (this.#screen.mobile) await this.until(`clicks > ${clicks}`);
    this.#last = { point, time };
  }

  /** @type {(direction: "down" | "up", point: Point, time: number) => Promise<unknown>} */
  #pointer(direction, point, time) {
    const isDown = direction === "down";
    const timestamp = time / 1000;
    if (!this.#screen.mobile) {
      return this.#send("Input.dispatchMouseEvent", { type: isDown ? "mousePressed" : "mouseReleased", ...point, button: "left", clickCount: 1, timestamp });
    }
    return this.#send("Input.dispatchTouchEvent", { type: isDown ? "touchStart" : "touchEnd", touchPoints: isDown ? [point] : [], timestamp });
  }

  /** Presses and releases a key on purpose. */
  async press(key, { control = false } = {}) {
    if (key === this.#last.key && ["Enter", "Escape", " "].includes(key)) await sleep(READING_MS);
    await this.#key("keyDown", key, { modifiers: control ? CONTROL : 0 });
    await this.#key("keyUp", key);
  }

  /** Presses the previous key again by accident. */
  async pressAgain() {
    const { key, time } = this.#last;
    await this.#key("keyDown", key, {}, Math.min(Date.now(), time + REPETITION_MS));
    await this.#key("keyUp", key);
  }

  hold(key) {
    return this.#key("keyDown", key);
  }

  /** Lets the held key repeat, and releases it. */
  async repeatAndRelease() {
    const { key } = this.#last;
    for (let count = 0; count < 3; count += 1) await this.#key("keyDown", key, { autoRepeat: true });
    await this.#key("keyUp", key);
  }

  async type(text) {
    for (const key of text) await this.press(key);
  }

  #key(type, key, options = {}, time = Date.now()) {
    const isDown = type === "keyDown";
    if (isDown) this.#last = { key, time };
    const character = key === "Enter" ? "\r" : key.length === 1 ? key : undefined;
    const text = isDown && !options.modifiers ? character : undefined;
    const code = KEY_CODES[key] ?? (/[\w ]/u.test(key) ? key.toUpperCase().codePointAt(0) : 0);
    return this.#send("Input.dispatchKeyEvent", { type, key, text, windowsVirtualKeyCode: code, timestamp: time / 1000, ...options });
  }

  /** Types at the end of the open value. */
  async append(text) {
    await this.click("#text");
    await this.press("End", { control: true });
    await this.type(text);
  }

  async chooseAction(selector) {
    await this.click("#key-menu summary");
    return this.click(selector);
  }

  /** Clicks an element that asks for a file, and chooses one with this text. */
  async chooseFile(selector, name, text) {
    await this.#send("Page.enable");
    await this.#send("Page.setInterceptFileChooserDialog", { enabled: true });
    const opened = nextEvent("Page.fileChooserOpened");
    await this.click(selector);
    const { backendNodeId } = await opened;
    await this.#send("DOM.setFileInputFiles", { backendNodeId, files: [writeTemporaryFile(name, text)] });
  }

  /** Reloads the page, and returns whether the browser has warned first. After a warning, the page stays unless the user `insists`. */
  async reload({ insists = false } = {}) {
    await this.#send("Page.enable");
    const warning = nextEvent("Page.javascriptDialogOpening").then(() => true);
    const loaded = nextEvent("Page.loadEventFired").then(() => false);
    await this.run("setTimeout(() => location.reload())");

    const hasWarned = await Promise.race([warning, loaded]);
    if (hasWarned) await this.#send("Page.handleJavaScriptDialog", { accept: insists });
    if (insists) await loaded;
    return hasWarned;
  }

  /** Saves a screenshot in the directory `KVSTORE_TEST_SCREENSHOTS`, if that variable is set. */
  async screenshot(name) {
    const directory = process.env.KVSTORE_TEST_SCREENSHOTS;
    if (!directory) return;
    const { data } = await this.#send("Page.captureScreenshot");
    writeFileSync(join(directory, `${name}-${this.#screen.name}.png`), data, "base64");
  }
}
