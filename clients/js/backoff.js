/** Exponential backoff with jitter, and timers that a signal cancels. */

const FIRST_PAUSE_MS = 100;
const PAUSE_MS_MAX = 3000;
/** A longer timer would fire at once. */
const TIMER_MS_MAX = 2 ** 31 - 1;

/** The pause after a failed attempt, counted from 0. It comes on top of `Retry-After`, so that clients do not return together. */
export function backoffMs(attempt, error) {
  return (error?.retryAfter ?? 0) * 1000 + Math.min(FIRST_PAUSE_MS * 2 ** attempt, PAUSE_MS_MAX) * (0.5 + Math.random() / 2);
}

/** A signal that aborts with another one, or after a time. */
export function deadline(signal, ms) {
  signal?.throwIfAborted();
  const controller = new AbortController();
  const abort = () => controller.abort();
  signal?.addEventListener("abort", abort);
  const timer = setTimeout(abort, Math.max(0, Math.min(ms, TIMER_MS_MAX)));
  const clear = () => {
    clearTimeout(timer);
    signal?.removeEventListener("abort", abort);
  };
  return { signal: controller.signal, clear };
}

/** Waits, or rejects where the signal aborts. */
export async function sleep(ms, signal) {
  const limit = deadline(signal, ms);
  await new Promise((resolve) => limit.signal.addEventListener("abort", resolve));
  limit.clear();
  signal?.throwIfAborted();
}
