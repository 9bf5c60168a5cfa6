// @ts-check
// Repeats a request while the page is visible.

import { useEffect, useState } from "../preact.js";

export const POLL_MS = 2000;

/**
 * Calls `load` with its previous result, and starts again if `inputs` change. After an error, the last result remains available.
 * @template T
 * @param {(previous: T | undefined, signal: AbortSignal) => Promise<T>} load
 * @param {unknown[]} inputs
 * @returns {{value?: T, error?: Error}}
 */
export function usePoll(load, inputs) {
  const [result, show] = useState(/** @type {{value?: T, error?: Error}} */ ({}));
  useEffect(() => {
    const stop = new AbortController();
    let timer = 0;
    const poll = async (/** @type {typeof result} */ previous) => {
      const next = document.hidden ? previous
        : await load(previous.value, stop.signal).then((value) => ({ value }), (error) => ({ value: previous.value, error }));
      if (stop.signal.aborted) return;
      show(next);
      timer = setTimeout(poll, POLL_MS, next);
    };
    poll({});
    return () => {
      stop.abort();
      clearTimeout(timer);
    };
  }, inputs);
  return result;
}
