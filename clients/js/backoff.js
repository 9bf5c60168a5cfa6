/** Exponential backoff with jitter, and timers that a signal cancels. */

import { onAbort } from "./abort.js";

const FIRST_PAUSE_MS = 100;
const PAUSE_MS_MAX = 3000;
/** A longer timer would fire at once. */
const TIMER_MS_MAX = 2 ** 31 - 1;

/** The pause after a failed attempt, counted from 0. It comes on top of `Retry-After`, so that clients do not return together. */
export function backoffMs(attempt, error, longestMs = PAUSE_MS_MAX) {
  return (error?.retryAfter ?? 0) * 1000 + Math.min(FIRST_PAUSE_MS * 2 ** attempt, PAUSE_MS_MAX, longestMs) * (0.5 + Math.random() / 2);
}

/** @type {(ms: number, callback: () => void) => ReturnType<typeof setTimeout>} */
export const startTimer = (ms, callback) => setTimeout(callback, Math.max(0, Math.min(Math.ceil(ms), TIMER_MS_MAX)));

/** Waits, or rejects where the signal aborts. */
export async function sleep(ms, signal) {
  signal?.throwIfAborted();
  let timer, unlisten;
  await new Promise((resolve) => {
    timer = startTimer(ms, resolve);
    unlisten = onAbort(signal, resolve);
  });
  clearTimeout(timer);
  unlisten?.();
  signal?.throwIfAborted();
}
