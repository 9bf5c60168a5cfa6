/** A lock that ends by itself when its holder dies: a key with a time to live, renewed while the work runs. */

import { sleep } from "./backoff.js";
import { ConditionFailed, LeaseLost } from "./errors.js";
import { fitKey } from "./helper-keys.js";
import { NO_READ, URGENT, checkKey } from "./options.js";
import { valueAsRead, wireTtl } from "./values.js";

/** A waiter's pauses double from the first to the longest, so it returns soon after a short computation too. */
const FIRST_POLL_MS = 5;
const POLL_MS_MAX = 1000;
const LEASE_SUFFIX = ":lease";
const DEFAULT_TTL = 30;
/** After a retry, a write would otherwise return the current entry, which may belong to the next holder. */
const AS_HOLDER = { [URGENT]: true, [NO_READ]: true };

/**
 * @typedef {import("./kvstore.js").KvStore} KvStore
 * @typedef {{ revision: number, until: number }} Held
 */

export async function lease(kv, key, { ttl, waitMs = 0, value = "held", signal }, work) {
  ttl = leaseSeconds(ttl);
  const end = performance.now() + waitMs;
  for (let attempt = 0; ; attempt++) {
    const held = await acquireOrPause(kv, key, { value, ttl, end, attempt, signal });
    if (held) return hold(kv, key, ttl, held, work);
  }
}

/** The value of a key; where it is absent, one caller computes it while the others wait. */
export async function cached(kv, key, { ttl, waitMs = 60_000, leaseTtl, signal }, compute, asBytes) {
  checkKey(key);
  if (key.endsWith(LEASE_SUFFIX)) throw new TypeError(`cached reserves keys that end in ${LEASE_SUFFIX} for its leases; add a suffix to ${JSON.stringify(key)}`);
  leaseTtl = leaseSeconds(leaseTtl);
  const get = () => kv.get(key, { signal });
  const fill = async () => (await get()) ?? { value: valueAsRead(await kv.put(key, await compute(), { ttl, signal }), asBytes) };
  const end = performance.now() + waitMs;
  for (let attempt = 0; ; attempt++) {
    const entry = await get();
    if (entry) return entry.value;
    const leaseKey = fitKey(key, LEASE_SUFFIX.length) + LEASE_SUFFIX;
    const held = await acquireOrPause(kv, leaseKey, { value: "held", ttl: leaseTtl, end, attempt, signal });
    if (held) return (await hold(kv, leaseKey, leaseTtl, held, fill)).value;
  }
}

/** @type {(ttl?: number) => number} */
function leaseSeconds(ttl) {
  const seconds = wireTtl(ttl ?? DEFAULT_TTL);
  if (seconds === "keep") throw new TypeError("the ttl of a lease must be a number of seconds");
  return seconds;
}

/** @type {(kv: KvStore, key: string, options: { value: unknown, ttl: number, end: number, attempt: number, signal?: AbortSignal }) => Promise<Held | undefined>} */
async function acquireOrPause(kv, key, { value, ttl, end, attempt, signal }) {
  let sent = performance.now();
  const isLast = sent >= end;
  let revision;
  try {
    ({ revision } = await kv.put(key, value, { ttl, ifAbsent: true, signal, [NO_READ]: !isLast }));
    // After an outage the answer may be that of a lease which has ended since.
    if (performance.now() - sent > (ttl * 1000) / 3) {
      sent = performance.now();
      ({ revision } = await kv.touch(key, ttl, { ifRevision: revision, signal, ...AS_HOLDER }));
    }
    return { revision, until: sent + ttl * 1000 };
  } catch (error) {
    if (!(error instanceof ConditionFailed) || (isLast && !revision)) throw error;
    const pause = Math.min(FIRST_POLL_MS * 2 ** attempt, POLL_MS_MAX) * Math.random();
    await sleep(Math.min(pause, end - performance.now()), signal);
  }
}

/** @type {<T>(kv: KvStore, key: string, ttl: number, held: Held, work: (lease: import("./kvstore.js").Lease) => T) => Promise<T>} */
async function hold(kv, key, ttl, held, work) {
  const lost = new AbortController();
  const ended = new AbortController();
  const lose = (cause) => lost.abort(new LeaseLost(`the lease ${JSON.stringify(key)} was lost: ${cause.message}`, { cause }));
  const renewing = renew(kv, key, ttl, held, ended.signal).catch(lose);
  try {
    return await work({ key, token: held.revision, signal: lost.signal });
  } finally {
    ended.abort();
    await renewing;
    if (!lost.signal.aborted) await release(kv, key, held).catch(lose);
    lost.signal.throwIfAborted();
  }
}

/**
 * Deletes the key, which proves that the lease was held throughout. If that fails, the key expires.
 * @type {(kv: KvStore, key: string, held: Held) => Promise<void>}
 */
async function release(kv, key, held) {
  const isOverdue = () => performance.now() >= held.until;
  const wasOverdue = isOverdue();
  try {
    await kv.delete(key, { ifRevision: held.revision, ...AS_HOLDER });
  } catch (error) {
    // A lease that expires while its release is delayed has still covered the work.
    if (wasOverdue || (error instanceof ConditionFailed && !isOverdue())) throw error;
  }
}

/** Renews a lease until its work has ended, and rejects where it can't be held any more. */
async function renew(kv, key, ttl, held, ended) {
  for (;;) {
    await sleep(held.until - (ttl * 2000) / 3 - performance.now(), ended).catch(() => {});
    if (ended.aborted) return;
    // The server counts from when the request arrives, so the lease is given up before another can have it.
    const sent = performance.now();
    const { revision } = await kv.touch(key, ttl, { ifRevision: held.revision, timeoutMs: held.until - sent, retries: Infinity, ...AS_HOLDER });
    Object.assign(held, { revision, until: sent + ttl * 1000 });
  }
}
