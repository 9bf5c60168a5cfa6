/** A job queue of entries and leases, shared with the Python client. clients/README.md has the layout of its keys. */

import { backoffMs, sleep } from "./backoff.js";
import { ConditionFailed } from "./errors.js";
import { fitKey } from "./helper-keys.js";
import { parseJson, replaceNumber } from "./numbers.js";
import { CALL, URGENT, callOptions, check, checkCount, namespace } from "./options.js";
import { randomId } from "./transport.js";
import { fromBase64, wireTtl, wireValue } from "./values.js";

const FIRST_SCAN_KEYS = 32;
/** A scan has to skip the recently deleted jobs, so a lone worker runs jobs from one scan for this long. */
const SCAN_REUSE_MS = 100;
/** An idle worker's backoff ends at this step, below a second. */
const IDLE_STEPS_MAX = 3;
const BACKOFF_MS_MAX = 3_600_000;
/** The length of `:due:TIME:ID`, which is the longest suffix of a queue's keys. */
const JOB_SUFFIX_CHARS = 62;

/** Keeps the order of jobs that are added in one millisecond. */
let added = 0;

export class Queue {
  #kv;
  #prefix;
  #options;

  constructor(kv, name, options) {
    options = check(options, ["prefix", "attempts", "backoffMs", "leaseTtl"]);
    const { prefix = "queue:", attempts = 5, backoffMs = 1000, leaseTtl: seconds = 30 } = options;
    const leaseTtl = wireTtl(seconds);
    checkCount("attempts", attempts);
    checkCount("leaseTtl", leaseTtl);
    this.#kv = kv;
    this.#prefix = `${fitKey(namespace(prefix, name), JOB_SUFFIX_CHARS)}:`;
    this.#options = { attempts, backoffMs, leaseTtl };
  }

  item(task, options = {}) {
    options = check(options, ["delayMs"]);
    const id = (added++ % 2 ** 32).toString(16).padStart(8, "0") + randomId().slice(8);
    return { key: this.#dueKey(id, options.delayMs ?? 0), value: { ...taskFields(task), attempts: 0 } };
  }

  async add(task, options = {}) {
    options = check(options, ["delayMs", ...CALL]);
    const { key, value } = this.item(task, { delayMs: options.delayMs });
    await this.#kv.put(key, value, callOptions(options));
    return idOf(key);
  }

  async length(options = {}) {
    options = check(options, CALL);
    return this.#kv.count({ ...options, prefix: `${this.#prefix}due:` });
  }

  failed(options = {}) {
    return decodedEntries(this.#kv.list({ ...check(options, CALL), prefix: `${this.#prefix}failed:` }));
  }

  async work(handle, options = {}) {
    options = check(options, ["signal", "untilEmpty", "onError"]);
    if (typeof handle !== "function") throw new TypeError("work takes a function");
    const { signal, untilEmpty, onError = (error, job) => console.error(`${this.#prefix}${job?.id ?? ""}`, error) } = options;
    for (let idle = 0; !signal?.aborted; idle++) {
      let failure;
      try {
        const { free, isEmpty, deadline } = await this.#scan(signal);
        if (isEmpty && untilEmpty) return;
        if (await this.#take(free, deadline, handle, onError, signal)) idle = -1;
      } catch (error) {
        if (error === signal?.reason) return;
        if (untilEmpty && error?.isRetryable === false) throw error;
        onError((failure = error));
      }
      if (idle >= 0) await sleep(backoffMs(failure ? idle : Math.min(idle, IDLE_STEPS_MAX), failure), signal).catch(() => {});
    }
  }

  #dueKey(id, delayMs) {
    return `${this.#prefix}due:${new Date(Date.now() + delayMs).toISOString()}:${id}`;
  }

  /** The first jobs that are due and have no lease. Leases sort before jobs, so one range has both. */
  async #scan(signal) {
    const [start, end, now] = [`${this.#prefix}active:`, `${this.#prefix}due:~`, this.#dueKey("~", 0)];
    for (let limit = FIRST_SCAN_KEYS; ; limit *= 4) {
      const keys = [];
      for await (const { key } of this.#kv.list({ start, end, limit, keysOnly: true, signal })) keys.push(key);
      const active = new Set(keys.filter((key) => key.startsWith(start)).map(idOf));
      const free = keys.filter((key) => key <= now && !active.has(idOf(key)));
      if (free.length || keys.length < limit || keys.at(-1) > now) {
        return { free, isEmpty: keys.length === active.size, deadline: performance.now() + (active.size ? 0 : SCAN_REUSE_MS) };
      }
    }
  }

  /** Runs the oldest jobs. If another worker has the first, tries the rest at random, so that workers do not follow each other. */
  async #take(free, deadline, handle, onError, signal) {
    let taken, failed;
    while (free.length) {
      const [key] = free.splice(failed ? Math.random() * free.length : 0, 1);
      try {
        const options = { ttl: this.#options.leaseTtl };
        await this.#kv.lease(`${this.#prefix}active:${idOf(key)}`, options, (lease) => this.#run(key, handle, lease.signal, onError));
        taken = true;
      } catch (error) {
        if (!(error instanceof ConditionFailed)) throw error;
        failed = true;
      }
      if (taken && (failed || signal?.aborted || performance.now() >= deadline)) break;
    }
    return taken;
  }

  async #run(key, handle, signal, onError) {
    const { attempts, backoffMs: firstDelayMs, leaseTtl } = this.#options;
    const patient = { timeoutMs: leaseTtl * 1000, retries: Infinity, [URGENT]: true };
    // The new version counts this attempt, also if the process dies.
    const entry = await this.#kv.touch(key, null, patient);
    if (!entry) return;
    signal.throwIfAborted();
    const earlier = entry.value?.attempts ?? 0;
    const job = { id: idOf(key), attempt: earlier + entry.version - 1, signal };
    try {
      if (job.attempt > attempts) throw new Error("the job's last worker stopped without a result");
      // The handler gets a copy, so that it cannot change the task of the next attempt.
      const copy = parseJson(JSON.stringify(entry.value ?? null, replaceNumber));
      await handle(decodedJob(copy)?.task, job);
    } catch (error) {
      const delayMs = Math.min(firstDelayMs * 2 ** Math.min(job.attempt - 1, 32), BACKOFF_MS_MAX);
      const next = job.attempt < attempts ? this.#dueKey(job.id, delayMs) : `${this.#prefix}failed:${job.id}`;
      const fields = entry.value?.task === undefined ? { task: null } : entry.value;
      // A surrogate in the message must not keep the failure from being recorded.
      const value = { ...fields, attempts: Math.min(job.attempt, attempts), error: String(error).toWellFormed() };
      onError(error, job);
      await this.#kv.batch([{ key, delete: true, ifRevision: entry.revision }, { key: next, value }], patient);
      return;
    }
    await this.#kv.delete(key, patient);
  }
}

/**
 * Returns the fields in which a job stores its task. Refuses undefined, which JSON would leave out.
 * @type {(task: unknown) => object}
 */
function taskFields(task) {
  const { value, ...encoding } = wireValue(task);
  return { task: value, ...encoding };
}

/**
 * Reverses `taskFields` in a stored job.
 * @type {(job: any) => any}
 */
function decodedJob(job) {
  if (job?.encoding !== "base64") return job;
  const { encoding: _, ...fields } = job;
  return { ...fields, task: fromBase64(job.task) };
}

/** @param {AsyncIterable<import("./values.js").Entry>} entries */
async function* decodedEntries(entries) {
  for await (const entry of entries) yield Object.assign(entry, { value: decodedJob(entry.value) });
}

const idOf = (key) => key.slice(key.lastIndexOf(":") + 1);
