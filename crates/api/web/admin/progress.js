// @ts-check
// Shows the progress of actions that take several requests. Leaving the page stops them halfway, so the browser warns first, and the page
// reports such an action when it is loaded again.

import { Shared, useShared } from "./shared.js";
import { html } from "./preact.js";

/** @typedef {{title: string, state: string}} Task */
/** @typedef {(state: string) => void} Report Shows how much is done. The text outlasts the token, so it must not name a key. */

const UNFINISHED = "kvstore-unfinished";

const tasks = new Shared(/** @type {Task[]} */ ([]));

/** @param {Task[]} running */
function publish(running) {
  tasks.publish(running);
  const notes = running.map(({ title, state }) => `${title} was interrupted because the page was left. Its last progress was: ${state}.`);
  if (notes.length) sessionStorage.setItem(UNFINISHED, notes.join(" "));
  else sessionStorage.removeItem(UNFINISHED);
}

/**
 * @template T
 * @param {string} title The action's name, such as "Import".
 * @param {(report: Report) => Promise<T>} work
 * @returns {Promise<T>}
 */
export async function withProgress(title, work) {
  const task = { title, state: "starting" };
  publish([...tasks.value, task]);
  try {
    return await work((state) => {
      task.state = state;
      publish(tasks.value);
    });
  } finally {
    publish(tasks.value.filter((/** @type {Task} */ other) => other !== task));
  }
}

/**
 * Returns a message about the actions that were running when this tab last left the page, and forgets them.
 * @returns {string | null}
 */
export function takeInterruption() {
  const message = sessionStorage.getItem(UNFINISHED);
  sessionStorage.removeItem(UNFINISHED);
  return message;
}

/** @returns {unknown} */
export const Progress = () => useShared(tasks).map((/** @type {Task} */ task) => html`<p class="progress" key=${task}>${task.title}: ${task.state}…</p>`);

addEventListener("beforeunload", (event) => { if (tasks.value.length) event.preventDefault(); });
