/**
 * Calls that can share a request wait for each other, at most until the end of the event loop iteration. While any of them waits, later
 * calls wait with them, so that they cannot overtake it.
 */

export class SendOrder {
  #defer;
  /** @type {Promise<void> | undefined} */
  #end;
  #finish = () => {};

  /** @param {(finish: () => void) => void} defer Runs a function after the other calls of this iteration. */
  constructor(defer) {
    this.#defer = defer;
  }

  /** @returns {boolean} */
  get isBusy() {
    return this.#end !== undefined;
  }

  /**
   * Returns a promise whose callers resume in the order of their calls, each in its own asynchronous context.
   * @param {boolean} [isUrgent] Ends the wait for all of them now.
   * @returns {Promise<void>}
   */
  turn(isUrgent) {
    if (!this.#end) {
      this.#end = new Promise((resolve) => (this.#finish = resolve));
      this.#end.then(() => (this.#end = undefined));
      this.#defer(this.#finish);
    }

    if (isUrgent) this.#finish();
    return this.#end;
  }
}
