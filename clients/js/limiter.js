/** A sliding-window rate limiter, shared with the Python client: a counter for each tenth of the window. The oldest counts in full. */

import { fitKey } from "./helper-keys.js";
import { CALL, check, checkCount, nameOf, namespace } from "./options.js";

const SLICES = 10;

export class Limiter {
  #kv;
  #prefix;
  #limit;
  #windowMs;

  constructor(kv, name, options) {
    options = check(options, ["limit", "windowMs", "prefix"]);
    const { limit, windowMs, prefix = "limit:" } = options;
    checkCount("limit", limit);
    checkCount("windowMs", windowMs);
    [this.#kv, this.#prefix, this.#limit, this.#windowMs] = [kv, namespace(prefix, name), limit, windowMs];
  }

  async hit(id, options = {}) {
    options = check(options, CALL);
    const visitor = nameOf(id, "visitor's id");
    const sliceMs = Math.ceil(this.#windowMs / SLICES);
    const now = () => Math.floor(Date.now() / sliceMs);
    const own = now();
    // Leave room for the latest slice that this hit may read.
    const stem = fitKey(`${this.#prefix}:${visitor}`, `:${own + SLICES + 1}`.length);
    const keyOf = (slice) => `${stem}:${slice}`;
    const add = (by) => this.#kv.increment(keyOf(own), by, { initialTtl: Math.ceil(((SLICES + 2) * sliceMs) / 1000), ...options });
    // Count, then read, later slices too: of two concurrent hits at least one sees the other.
    const { value } = await add(1);
    const slices = Array.from({ length: SLICES + 2 + Math.min(now() - own, SLICES) }, (_, at) => own - SLICES + at);
    const counts = (await this.#kv.getMany(slices.map(keyOf), options)).map((entry) => Math.max(entry?.value ?? 0, 0));
    counts[SLICES] = value;
    let excess = counts.reduce((sum, count) => sum + count, -this.#limit);
    if (excess <= 0) return { allowed: true, remaining: Math.abs(excess), retryAfterMs: 0 };
    await add(-1);
    const last = slices.find((slice, at) => (excess -= counts[at]) <= 0);
    return { allowed: false, remaining: 0, retryAfterMs: Math.max((last + SLICES + 1) * sliceMs - Date.now(), 1) };
  }
}
