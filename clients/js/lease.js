/** A lock that ends by itself when its holder dies: a key with a time to live, renewed while the work runs. */

import { sleep } from "./backoff.js";
import { ConditionFailed, LeaseLost } from "./errors.js";
import { fitKey } from "./helper-keys.js";
import { valueAsRead, wireTtl } from "./values.js";

const POLL_MS_MAX = 1000;
const LEASE_SUFFIX = ":lease";

export async function lease(kv, key, { ttl = 30, waitMs = 0, value = "held", signal }, work) {
  ttl = wireTtl(ttl);
  const held = await acquire(kv, key, { value, ttl, waitMs, signal });
  const token = held.revision;
  const lost = new AbortController();
  const ended = new AbortController();
  const renewing = renew(kv, key, ttl, held, ended.signal).catch((cause) => {
    lost.abort(new LeaseLost(`the lease ${JSON.stringify(key)} was lost: ${cause.message}`, { cause }));
  });
  try {
    return await work({ key, token, signal: lost.signal });
  } finally {
    ended.abort();
    await renewing;
    lost.signal.throwIfAborted();
    // Where it can't be given back, it ends by itself.
    await kv.delete(key, { ifRevision: held.revision }).catch(() => {});
  }
}

/** The value of a key; where it is absent, one caller computes it while the others wait. */
export async function cached(kv, key, { ttl, waitMs = 60_000, signal }, compute, asBytes) {
  const get = () => kv.get(key, { signal });
  const fill = async () => (await get()) ?? { value: valueAsRead(await kv.put(key, await compute(), { ttl, signal }), asBytes) };
  return ((await get()) ?? (await lease(kv, fitKey(key, LEASE_SUFFIX.length) + LEASE_SUFFIX, { waitMs, signal }, fill))).value;
}

async function acquire(kv, key, { value, ttl, waitMs, signal }) {
  const end = performance.now() + waitMs;
  for (;;) {
    let sent = performance.now();
    let revision;
    try {
      ({ revision } = await kv.put(key, value, { ttl, ifAbsent: true, signal }));
      // After an outage the answer may be that of a lease which has ended since.
      if (performance.now() - sent > (ttl * 1000) / 3) {
        sent = performance.now();
        ({ revision } = await kv.touch(key, ttl, { ifRevision: revision, signal }));
      }
      return { revision, until: sent + ttl * 1000 };
    } catch (error) {
      const left = end - performance.now();
      if (!(error instanceof ConditionFailed) || (left <= 0 && !revision)) throw error;
      await sleep(Math.min(POLL_MS_MAX * Math.random(), left), signal);
    }
  }
}

/** Renews a lease until its work has ended, and rejects where it can't be held any more. */
async function renew(kv, key, ttl, held, ended) {
  for (;;) {
    await sleep(held.until - (ttl * 2000) / 3 - performance.now(), ended).catch(() => {});
    if (ended.aborted) return;
    // The server counts from when the request arrives, so the lease is given up before another can have it.
    const sent = performance.now();
    const { revision } = await kv.touch(key, ttl, { ifRevision: held.revision, timeoutMs: held.until - sent, retries: Infinity });
    Object.assign(held, { revision, until: sent + ttl * 1000 });
  }
}
