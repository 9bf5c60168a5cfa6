/**
 * Sends the first attempts of concurrent calls in one request to `calls/`. It works below the retry loop, so each call keeps its own
 * timeout, signal and idempotency key. If the shared request fails or is slow, each call is repeated alone. A 429 is instead passed to
 * each call, so that it waits before its retry.
 */

import { Buffer } from "node:buffer";

import { Cancellation } from "./abort.js";
import { startTimer } from "./backoff.js";

/**
 * With several lists in flight, the client works on one while the server works on another. Bodies are small, so a list also stays below the
 * 1 MiB that nginx accepts by default.
 */
const LIST_CALLS_MAX = 25;
/** How long calls stay separate after the server or a proxy has refused the route. */
const REFUSAL_MS = 60_000;
/** Any other failure with a status counts as a refusal. */
const PASSING_STATUSES = [408, 502, 503, 504];
/** So do this many failures of any kind before the first success, because a proxy may block the route by resetting or stalling it. */
const FIRST_FAILURES_MAX = 3;

/**
 * @typedef {import("./node-http.js").Init} Init
 * @typedef {import("./node-http.js").Received} Received
 * @typedef {import("./node-http.js").Started} Started
 * @typedef {import("./kvstore.js").KvError} Failure
 * @typedef {{ status: number, headers: Record<string, string>, body?: unknown }} CallResult
 * @typedef {{ path: string, init: Init, end: number, startAlone: () => Started }} Attempt
 * @typedef {(body: string, signal: Cancellation, timeoutMs: number) => Promise<{ responses: CallResult[], rejection?: Received }>} SendList
 */

/** What a client has learned about the route. */
class RouteState {
  #combinesAfter = 0;
  #failuresLeft = FIRST_FAILURES_MAX;

  /** @returns {boolean} */
  get isAvailable() {
    return performance.now() >= this.#combinesAfter;
  }

  recordSuccess() {
    this.#failuresLeft = Infinity;
  }

  /** @param {number} [status] */
  recordFailure(status) {
    const isRefusal = status && !PASSING_STATUSES.includes(status);
    if (isRefusal || --this.#failuresLeft <= 0) this.#combinesAfter = performance.now() + REFUSAL_MS;
  }
}

export class CombinedCalls {
  #sendList;
  #route = new RouteState();
  /** @type {Map<string, CallGroup>} The groups that accept more calls. */
  #groups = new Map();
  #unsentCount = 0;

  /** @param {SendList} sendList Sends a list of calls once. */
  constructor(sendList) {
    this.#sendList = sendList;
  }

  /** @returns {boolean} */
  get isAvailable() {
    return this.#route.isAvailable;
  }

  /**
   * Keeps later calls out of the present groups, so that they do not overtake a call that travels alone.
   * @returns {boolean} Whether a group is waiting for the next microtask.
   */
  closeGroups() {
    if (this.#unsentCount) this.#groups.clear();
    return this.#unsentCount > 0;
  }

  /**
   * @param {string} kind Only attempts of the same kind share a request.
   * @param {Attempt} attempt
   * @returns {Started}
   */
  start(kind, attempt) {
    const latest = this.#groups.get(kind);
    if (latest?.isOpen) return latest.join(attempt);

    const group = new CallGroup(this.#sendList, this.#route);
    this.#groups.set(kind, group);
    this.#unsentCount++;

    // The other attempts of this iteration have been woken already, so they run first.
    Promise.resolve().then(() => {
      if (this.#groups.get(kind) === group) this.#groups.delete(kind);
      this.#unsentCount--;
      group.send();
    });
    return group.join(attempt);
  }
}

class CallGroup {
  #sendList;
  #route;
  /** @type {GroupedCall[]} */
  #calls = [];
  #waitingCount = 0;
  /** Ends the shared request when no call needs it. */
  #unneeded = new Cancellation();
  /** Whether the server may have received the shared request. */
  #mayHaveRun = false;
  #separate = () => {};
  /** @type {Promise<void>} A callback of this promise runs in the asynchronous context of the call that added it. */
  #separated = new Promise((resolve) => (this.#separate = resolve));

  /**
   * @param {SendList} sendList
   * @param {RouteState} route
   */
  constructor(sendList, route) {
    this.#sendList = sendList;
    this.#route = route;
  }

  /** @returns {boolean} */
  get isOpen() {
    return this.#calls.length < LIST_CALLS_MAX && !this.#unneeded.aborted;
  }

  /**
   * @param {Attempt} attempt
   * @returns {Started}
   */
  join(attempt) {
    const call = new GroupedCall(attempt, () => --this.#waitingCount || this.#unneeded.abort());
    this.#calls.push(call);
    this.#waitingCount++;

    this.#separated.then(() => call.sendAlone(this.#mayHaveRun));
    return call;
  }

  /** @returns {Promise<void>} */
  async send() {
    const calls = this.#calls;
    if (calls.length === 1) return calls[0].sendAlone(false);

    // The request stays open after this time, because the whole server may be slow instead of one call.
    const ends = calls.map(({ attempt }) => attempt.end - performance.now());
    const slow = startTimer(Math.min(...ends) / 2, () => {
      this.#route.recordFailure();
      this.#separate();
    });

    for (const call of calls) call.isInOpenList = true;
    const responses = await this.#exchange(Math.max(...ends));
    clearTimeout(slow);

    calls.forEach((call, at) => call.endList(responses?.[at]));
    if (!responses) this.#separate();
  }

  /**
   * @param {number} timeoutMs
   * @returns {Promise<Received[] | undefined>} The response to each call, unless the calls must be repeated alone.
   */
  async #exchange(timeoutMs) {
    this.#mayHaveRun = true;
    try {
      const body = `{"calls":[${this.#calls.map(({ attempt }) => serializeCall(attempt))}]}`;
      const { responses, rejection } = await this.#sendList(body, this.#unneeded, timeoutMs);
      if (rejection) return this.#calls.map(() => rejection);

      const received = this.#calls.map((_, at) => receivedOf(responses[at]));
      this.#route.recordSuccess();
      return received;
    } catch (error) {
      const { outcome, status } = /** @type {Failure} */ (error);
      this.#mayHaveRun = outcome !== "not_applied";
      // A request that was never sent, or was canceled, says nothing about the route.
      if ((status || this.#mayHaveRun) && !this.#unneeded.aborted) this.#route.recordFailure(status);
      return undefined;
    }
  }
}

/** One attempt, which may have two copies in flight. A success of either ends it, but a failure waits for the other copy. */
class GroupedCall {
  /** Whether the call was sent twice. A failure of one copy then says nothing about the other. */
  isRepeated = false;
  isInOpenList = false;
  #onDone;
  #isDone = false;
  /** @type {Started | undefined} */
  #alone;
  /** @type {{ response?: Received, error?: unknown } | undefined} The best result so far. */
  #result;
  /** @type {(response: Received) => void} */
  #resolve = () => {};
  /** @type {(error: unknown) => void} */
  #reject = () => {};

  /**
   * @param {Attempt} attempt
   * @param {() => void} onDone
   */
  constructor(attempt, onDone) {
    this.attempt = attempt;
    this.#onDone = onDone;
    /** @type {Promise<Received>} */
    this.response = new Promise((resolve, reject) => {
      this.#resolve = resolve;
      this.#reject = reject;
    });
  }

  /** @param {boolean} isRepeated */
  async sendAlone(isRepeated) {
    if (this.#isDone) return;
    this.isRepeated = isRepeated;

    try {
      this.#alone = this.attempt.startAlone();
      const response = await this.#alone.response;
      if (succeeded(response) || !this.#result) this.#result = { response };
    } catch (error) {
      this.#result ??= { error };
    }
    this.#alone = undefined;
    this.#finishIfDecided();
  }

  /** @param {Received | undefined} response */
  endList(response) {
    this.isInOpenList = false;
    if (response) this.#result = { response };
    this.#finishIfDecided();
  }

  cancel() {
    this.#result ??= { error: new Error("the request was canceled") };
    this.#finish();
  }

  #finishIfDecided() {
    const isLastCopy = !this.isInOpenList && !this.#alone;
    if (this.#result && (isLastCopy || succeeded(this.#result.response))) this.#finish();
  }

  #finish() {
    if (this.#isDone) return;
    this.#isDone = true;

    if (this.#result?.response) this.#resolve(this.#result.response);
    else this.#reject(this.#result?.error);
    this.#alone?.cancel();
    this.#onDone();
  }
}

/** @type {(response?: Received) => boolean} */
const succeeded = (response) => (response?.status ?? Infinity) < 300;

/**
 * @param {Attempt} attempt
 * @returns {string}
 */
function serializeCall({ path, init: { method, headers, body } }) {
  const names = Object.keys(headers).filter((name) => name !== "Authorization");
  const fields = names.map((name) => `"${name}":${JSON.stringify(String(headers[name]))}`);
  const head = `{"method":"${method}","path":${JSON.stringify(path)},"headers":{${fields}}`;

  if (body === undefined) return `${head}}`;
  if (typeof body === "string") return `${head},"body":${body}}`;
  return `${head},"encoding":"base64","body":"${Buffer.from(body).toString("base64")}"}`;
}

/**
 * @param {CallResult} result
 * @returns {Received}
 */
function receivedOf({ status, headers, body }) {
  if (typeof status !== "number" || !headers) throw new TypeError("the response to a call is malformed");
  return { status, headers: { get: (name) => headers[name.toLowerCase()] }, text: "", json: body };
}
