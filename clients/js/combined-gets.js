/**
 * Sends the gets of one event loop iteration in one request. Only gets with the same timeout and retry limit share a request. If it fails
 * or is slow, each get is repeated alone, so that no key decides the result of another.
 */

import { Cancellation, onAbort } from "./abort.js";
import { backoffMs, sleep, startTimer } from "./backoff.js";
import { KvError } from "./errors.js";

const COMBINED_KEYS_MAX = 128;

/**
 * @typedef {{ signal?: Cancellation | AbortSignal, timeoutMs: number, retries: number }} CallOptions
 * @typedef {import("./kvstore.js").KvError} Failure
 * @typedef {{ key: string, resolve: (wire: unknown) => void, reject: (error: unknown) => void, isDone: boolean, unlisten?: () => void }} Get
 * @typedef {object} Reader
 * @property {(key: string, options: CallOptions) => Promise<unknown>} readOne
 * @property {(keys: string[], options: CallOptions) => Promise<{ results: unknown[] }>} readMany
 * @property {import("./send-order.js").SendOrder} order
 */

export class CombinedGets {
  #reader;
  /** @type {Map<number | string, GetGroup>} The groups that have not been sent. */
  #groups = new Map();

  /** @param {Reader} reader */
  constructor(reader) {
    this.#reader = reader;
  }

  /**
   * Returns an entry in the wire format, or null. If the get must be repeated alone, the result is instead a function that does so. The
   * caller runs it, so that the request has the caller's asynchronous context.
   * @param {string} key
   * @param {AbortSignal | undefined} signal
   * @param {number} timeoutMs
   * @param {number} retries
   * @returns {Promise<unknown>}
   */
  get(key, signal, timeoutMs, retries) {
    signal?.throwIfAborted();

    // A number is a much faster key than a string.
    const limits = retries === Infinity ? timeoutMs : `${timeoutMs} ${retries}`;
    const latest = this.#groups.get(limits);
    if (latest?.isOpen) return latest.join(key, signal);
    const group = new GetGroup(this.#reader, timeoutMs, retries);
    this.#groups.set(limits, group);
    this.#reader.order.turn().then(() => {
      if (this.#groups.get(limits) === group) this.#groups.delete(limits);
      group.send();
    });
    return group.join(key, signal);
  }
}

class GetGroup {
  #reader;
  #timeoutMs;
  #end = 0;
  #retries;
  /** @type {Get[]} */
  #gets = [];
  #doneCount = 0;
  /** Ends the group's requests when no get needs them. */
  #unneeded = new Cancellation();
  #isSeparated = false;
  /** @type {Promise<void> | undefined} */
  #together;

  /**
   * @param {Reader} reader
   * @param {number} timeoutMs
   * @param {number} retries
   */
  constructor(reader, timeoutMs, retries) {
    this.#reader = reader;
    this.#timeoutMs = timeoutMs;
    this.#retries = retries;
  }

  /** @returns {boolean} */
  get isOpen() {
    return this.#gets.length < COMBINED_KEYS_MAX && !this.#unneeded.aborted;
  }

  /**
   * @param {string} key
   * @param {AbortSignal | undefined} signal
   * @returns {Promise<unknown>}
   */
  join(key, signal) {
    return new Promise((resolve, reject) => {
      /** @type {Get} */
      const get = { key, resolve, reject, isDone: false, unlisten: undefined };
      if (signal) get.unlisten = onAbort(signal, () => this.#finish(get).reject(signal.reason));
      this.#gets.push(get);
    });
  }

  /** @returns {Promise<void>} */
  async send() {
    // The time starts here, because the program may have blocked for longer than the timeout between two gets.
    this.#end = performance.now() + this.#timeoutMs;
    if (this.#gets.length - this.#doneCount > 1) await (this.#together = this.#readTogether());
    this.#separate();
  }

  /** @returns {Promise<void>} */
  async #readTogether() {
    for (let attempt = 0; !this.#isSeparated; attempt++) {
      const error = await this.#attempt();
      if (!error) return;
      const pause = backoffMs(attempt, error);
      const mayWait = this.#retries && pause < this.#leftMs();
      if (mayWait && (error.status === 429 || error.retryAfter)) await sleep(pause, this.#unneeded).catch(() => {});
      if (error.status !== 429 || this.#isSeparated) return;
      if (!mayWait) return this.#gets.forEach((get) => this.#finish(get).reject(Object.assign(new KvError(error.message), error)));
    }
  }

  /** @returns {Promise<Failure | undefined>} */
  async #attempt() {
    const gets = this.#gets.filter(({ isDone }) => !isDone);
    // The request stays open after this time, because the whole server may be slow instead of one key.
    const slow = startTimer(this.#leftMs() / 2, () => this.#separate());
    try {
      const { results } = await this.#reader.readMany(gets.map(({ key }) => key), { signal: this.#unneeded, timeoutMs: this.#leftMs(), retries: 0 });
      if (results.length === gets.length) gets.forEach((get, at) => this.#finish(get).resolve(results[at]));
    } catch (error) {
      return /** @type {Failure} */ (error);
    } finally {
      clearTimeout(slow);
    }
  }

  #separate() {
    if (this.#isSeparated || this.#unneeded.aborted) return;
    this.#isSeparated = true;

    // The group itself runs in the context of its first get.
    const [first, ...others] = this.#gets;
    this.#readAlone(first);
    for (const get of others) if (!get.isDone) this.#handBack(get);
  }

  /** @param {Get} get */
  #handBack(get) {
    const answerCaller = get.resolve;
    const result = new Promise((resolve, reject) => Object.assign(get, { resolve, reject }));
    answerCaller(() => {
      this.#readAlone(get);
      return result;
    });
  }

  /** @param {Get} get */
  #readAlone(get) {
    if (get.isDone) return;
    const options = { signal: this.#unneeded, timeoutMs: this.#leftMs(), retries: this.#retries };
    this.#reader.readOne(get.key, options).then(
      (wire) => this.#finish(get).resolve(wire),
      async (error) => {
        // The shared request may still succeed.
        if (error?.isRetryable) await this.#together;
        this.#finish(get).reject(error);
      },
    );
  }

  /**
   * @param {Get} get
   * @returns {Get}
   */
  #finish(get) {
    if (get.isDone) return get;
    get.isDone = true;
    get.unlisten?.();
    if (++this.#doneCount === this.#gets.length) this.#unneeded.abort();
    return get;
  }

  /** @returns {number} */
  #leftMs() {
    return this.#end - performance.now();
  }
}
