/** The faster entry point for Node.js. It has the same API as `kvstore.js`, but uses `node:http` and combines concurrent calls. */

import { nextTick } from "node:process";
import { setImmediate } from "node:timers";

import { CombinedCalls } from "./combined-calls.js";
import { ConditionFailed, Entry, KvError, KvStore as FetchStore, LeaseLost } from "./kvstore.js";
import { connect } from "./node-http.js";

export { ConditionFailed, Entry, KvError, LeaseLost };

const RUNTIME = Symbol.for("kvstore.runtime");

/**
 * Runs `send` once the calls that can share its request have been made. A busy client gathers them until the end of the event loop
 * iteration. An idle one waits only for the current callback and its promises, which makes sequential calls faster.
 * @type {(send: () => void, isIdle: boolean) => void}
 */
function defer(send, isIdle) {
  if (isIdle) queueMicrotask(() => nextTick(send));
  else setImmediate(send);
}

export class KvStore extends FetchStore {
  static [RUNTIME] = { connect, defer, combineGets: true, CombinedCalls };
}
