/** Lets any number of calls share one abort signal. With a listener each, Node.js would take quadratic time and warn of a leak. */

/** @type {WeakMap<AbortSignal, Set<() => void>>} */
const abortCallbacks = new WeakMap();

/** Cancels the client's own requests. It stands in for an AbortSignal, which is slow to create and to abort. */
export class Cancellation {
  /** Each CommonJS entry point has its own copy of this class, so `instanceof` cannot identify it. */
  isCancellation = true;
  aborted = false;
  /** @type {Set<() => void>} */
  callbacks = new Set();

  abort() {
    this.aborted = true;
    for (const callback of this.callbacks) callback();
  }

  throwIfAborted() {
    if (this.aborted) throw new Error("the request was canceled");
  }
}

/**
 * Calls `callback` when the signal aborts, unless the returned function was called first.
 * @param {AbortSignal | Cancellation | undefined} signal
 * @param {() => void} callback
 * @returns {(() => void) | undefined}
 */
export function onAbort(signal, callback) {
  if (!signal) return undefined;
  if ("isCancellation" in signal) {
    signal.callbacks.add(callback);
    return () => signal.callbacks.delete(callback);
  }
  const callbacks = abortCallbacks.get(signal) ?? new Set();
  abortCallbacks.set(signal, callbacks);
  if (!callbacks.size) signal.addEventListener("abort", runAbortCallbacks);
  callbacks.add(callback);
  return () => {
    if (callbacks.delete(callback) && !callbacks.size) signal.removeEventListener("abort", runAbortCallbacks);
  };
}

/** @this {AbortSignal} */
function runAbortCallbacks() {
  for (const callback of abortCallbacks.get(this) ?? []) callback();
}
