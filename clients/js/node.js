/** The faster entry point for Node.js. It has the same API as `kvstore.js`, but uses `node:http` and combines concurrent calls. */

import { setImmediate } from "node:timers";

import { CombinedCalls } from "./combined-calls.js";
import { ConditionFailed, Entry, KvError, KvStore as FetchStore, LeaseLost } from "./kvstore.js";
import { connect } from "./node-http.js";

export { ConditionFailed, Entry, KvError, LeaseLost };

const RUNTIME = Symbol.for("kvstore.runtime");

export class KvStore extends FetchStore {
  static [RUNTIME] = { connect, defer: setImmediate, combineGets: true, CombinedCalls };
}
