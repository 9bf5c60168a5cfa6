// Key counts and sizes of the folders in view, kept in step with changes.
//
// The server counts a page of keys with each request. Folders take turns, so a small one never waits for a large one, and a count is
// repeated only after a pause in proportion to its cost, so an open tab takes a small share of a busy server.

import { news } from "./feed.js";
import { countPage } from "./redis/databases.js";
import { Shared, useShared } from "./shared.js";
import { useEffect, useMemo } from "./preact.js";

/** Browsers have six connections for a server, for all tabs. */
const AT_ONCE = 2;
/** A folder that is scrolled past is not counted. */
const IN_VIEW_MS = 80;
const PAUSE_MS_MIN = 300;
const PAUSE_MS_MAX = 20_000;
const PAUSE_PER_COST = 10;
const RETRY_MS = 3000;
/** Beyond this many keys a count goes on only when asked to. */
const KEYS_UNASKED = 2_000_000;
const FOLDERS_KEPT = 5000;

class Count {
  /** `{total, bytes, state}`, where the state is "counting", "exact", or "stopped" at the limit; null before the first answer. */
  shown = new Shared(null);
  isStale = true;
  isBusy = false;
  notBefore = 0;
  limit = KEYS_UNASKED;
  /** The pass that is under way. */
  pass = null;

  constructor(prefix, isDatabaseZero) {
    this.prefix = prefix;
    this.isDatabaseZero = isDatabaseZero;
  }

  /** Counts one more page. The result of the pass before stays in view until this one has overtaken it. */
  async step() {
    if (!this.pass) [this.pass, this.isStale] = [{ cursor: "", total: 0, bytes: 0, costMs: 0 }, false];
    const { pass } = this;
    const began = performance.now();
    const page = await countPage(this.prefix, pass.cursor, this.isDatabaseZero);
    if (pass !== this.pass) return;
    Object.assign(pass, { cursor: page.next_cursor, total: pass.total + page.keys, bytes: pass.bytes + page.bytes, costMs: pass.costMs + performance.now() - began });
    const state = !page.has_more ? "exact" : pass.total >= this.limit ? "stopped" : "counting";
    if (state !== "counting" || pass.total > (this.shown.value?.total ?? -1)) this.shown.set({ total: pass.total, bytes: pass.bytes, state });
    if (state === "counting") return;
    this.pass = null;
    this.notBefore = performance.now() + Math.min(PAUSE_MS_MAX, Math.max(PAUSE_MS_MIN, PAUSE_PER_COST * pass.costMs));
  }

  restart() {
    Object.assign(this, { pass: null, isStale: true, notBefore: 0 });
  }
}

const counts = new Map();
/** The counts in view, each with its number of users. */
const watched = new Map();
let running = 0;
let timer;

function run() {
  clearTimeout(timer);
  if (running >= AT_ONCE || document.hidden) return;
  const open = [...watched.keys()].filter(({ pass, isStale, isBusy }) => (pass || isStale) && !isBusy);
  const due = open.filter(({ notBefore }) => notBefore <= performance.now());
  const [next] = due.sort((one, other) => (one.pass?.total ?? 0) - (other.pass?.total ?? 0));
  if (!next) {
    if (open.length) timer = setTimeout(run, Math.min(...open.map(({ notBefore }) => notBefore)) - performance.now());
    return;
  }
  running += 1;
  next.isBusy = true;
  next.step().catch(() => { next.notBefore = performance.now() + RETRY_MS; }).then(() => {
    running -= 1;
    next.isBusy = false;
    run();
  });
  run();
}

document.addEventListener("visibilitychange", run);

news.follow((changes) => {
  if (changes === null) counts.forEach((count) => count.restart());
  for (const count of watched.keys()) {
    const change = changes?.find(({ key }) => key.startsWith(count.prefix));
    if (change?.isOwn) count.restart();
    else if (change) count.isStale = true;
  }
  run();
});

function countOf(prefix, isDatabaseZero = false) {
  if (counts.size > FOLDERS_KEPT) counts.forEach((count, known) => { if (!watched.has(count)) counts.delete(known); });
  const id = `${isDatabaseZero} ${prefix}`;
  if (!counts.has(id)) counts.set(id, new Count(prefix, isDatabaseZero));
  return counts.get(id);
}

function watch(count, change) {
  const users = (watched.get(count) ?? 0) + change;
  if (users) watched.set(count, users);
  else watched.delete(count);
  // Changes are followed for the folders in view alone.
  if (!users) Object.assign(count, { isStale: true, pass: null });
  run();
}

const NO_COUNT = new Shared(null);

/** How many keys begin with a prefix: `{total, bytes, state}`. Null until something is known, and for the prefix null. */
export function useCount(prefix, isDatabaseZero) {
  const count = useMemo(() => prefix !== null && countOf(prefix, isDatabaseZero), [prefix, isDatabaseZero]);
  useEffect(() => {
    if (!count) return undefined;
    let isWatched = false;
    const waiting = setTimeout(() => {
      isWatched = true;
      watch(count, 1);
    }, IN_VIEW_MS);
    return () => (isWatched ? watch(count, -1) : clearTimeout(waiting));
  }, [count]);
  return useShared(count ? count.shown : NO_COUNT);
}

/** Counts a folder to its end, however long that takes. */
export function countAll(prefix, isDatabaseZero) {
  const count = countOf(prefix, isDatabaseZero);
  count.limit = Infinity;
  count.restart();
  run();
}
