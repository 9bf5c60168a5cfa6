/** Limits a client's concurrent requests. Further requests wait in the order of their arrival. */

export const REQUESTS_MAX = 100;
/** A slot that is still taken this long after its request's deadline was abandoned. */
const ABANDONED_MS = 1000;

/**
 * @typedef {object} Turn
 * @property {number} end The request's deadline.
 * @property {Promise<void>} [ready] If the request must wait, this resolves when it has a slot or was released.
 * @property {() => void} [wake] This is set while the request waits.
 * @property {Turn} [next]
 */

export class Slots {
  /** @type {Set<Turn>} */
  #running = new Set();
  /** @type {Turn | undefined} */
  #first;
  /** @type {Turn | undefined} */
  #last;

  /** @returns {boolean} */
  get areAllFree() {
    return this.#running.size === 0;
  }

  /**
   * @param {number} end
   * @returns {Turn}
   */
  acquire(end) {
    if (this.#running.size === REQUESTS_MAX) {
      // An edge runtime drops the pending calls of a finished invocation without running their cleanup.
      const [oldest] = this.#running;
      if (oldest.end + ABANDONED_MS < performance.now()) this.release(oldest);
    }
    /** @type {Turn} */
    const turn = { end };
    if (this.#running.size < REQUESTS_MAX) {
      this.#running.add(turn);
      return turn;
    }
    turn.ready = new Promise((resolve) => (turn.wake = resolve));
    if (this.#first && this.#last) this.#last.next = turn;
    else this.#first = turn;
    return (this.#last = turn);
  }

  /**
   * Frees a request's slot, or ends its wait.
   * @param {Turn} turn
   */
  release(turn) {
    endWait(turn);
    this.#running.delete(turn);
    while (this.#first && this.#running.size < REQUESTS_MAX) {
      const first = this.#first;
      this.#first = first.next;
      first.next = undefined;
      if (first.wake) this.#running.add(first);
      endWait(first);
    }
  }
}

/** @param {Turn} turn */
function endWait(turn) {
  turn.wake?.();
  turn.wake = undefined;
}
