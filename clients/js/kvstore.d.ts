/** A text, bytes, or anything that JSON has a form for. */
export type Value = string | number | boolean | null | object;

/** `Uint8Array<ArrayBuffer>`, which a `Blob` takes, in a form that TypeScript before 5.7 reads too. */
export type Bytes = ReturnType<Uint8Array["slice"]>;

/** What each call takes. */
export interface CallOptions {
  /** Cancels the call. */
  signal?: AbortSignal;
  /** How long the call may take, its repeats included: 30,000 unless the store says otherwise. */
  timeoutMs?: number;
  /** Retries after transient errors, at most; a 429 uses none up. Without it, as many as the time allows. */
  retries?: number;
}

/** What must hold for a write to take effect; otherwise it throws `ConditionFailed`. One of them at most. */
export interface Condition {
  /** The entry still has this revision. */
  ifRevision?: number;
  /** The key is absent. */
  ifAbsent?: true;
  /** The key is there. */
  ifPresent?: true;
}

export interface WriteOptions extends CallOptions, Condition {
  /** Seconds to live. A fraction is rounded up. */
  ttl?: number;
}

/** A key with its value, revision and times. */
export class Entry<T = any> {
  readonly key: string;
  /** A string, bytes, or a JSON document. Bytes that are text in UTF-8 come as a string: see `bytes()` and `asBytes`. */
  readonly value: T;
  readonly contentType?: string;
  /** 1 at creation, one more at each update. */
  readonly version: number;
  /** The write that made this state. */
  readonly revision: number;
  readonly createdAt: Date;
  readonly updatedAt: Date;
  readonly expiresAt?: Date;
  /** The value as bytes, whether they are text or not; of a document, its JSON. */
  bytes(): Bytes;
}

/** A part of a batch: a put, a delete, a check, an increment or a merge. */
export type BatchItem = { key: string } & Condition &
  (
    | { value: Value; contentType?: string; ttl?: number | "keep" }
    | { delete: true }
    | { check: true }
    | { increment: number; ttl?: number | null; initialTtl?: number }
    | { merge: object; ttl?: number | null }
  );

export interface RangeOptions extends CallOptions {
  prefix?: string;
  /** A part of the keys, wherever it stands in them. */
  contains?: string;
  /** The first key. */
  start?: string;
  /** The last key. */
  end?: string;
}

export interface ListOptions extends RangeOptions {
  /** From the last key to the first. */
  reverse?: boolean;
  /** Entries without their values. */
  keysOnly?: boolean;
  /** How many entries at most. */
  limit?: number;
}

export interface PageOptions extends ListOptions {
  /** The maximum number of entries on the page. The default is 100. */
  limit?: number;
  /** The `nextCursor` of the previous page. Omit it to get the first page. */
  cursor?: string | null;
}

/** One page of a listing. */
export interface Page<T = any> {
  readonly entries: Entry<T>[];
  /** Pass this as `cursor` to get the next page. It is null on the last page. */
  readonly nextCursor: string | null;
}

export interface WatchOptions extends CallOptions {
  prefix?: string;
  /** The place to go on from: the `cursor` of an earlier watch. Without it, the watch begins with now. */
  cursor?: string;
  /** Begin with the entries that are there. */
  initial?: boolean;
  /** Entries without their values. */
  keysOnly?: boolean;
}

export type Change<T = any> =
  | { type: "put"; key: string; revision: number; entry: Entry<T> }
  | { type: "delete" | "expire"; key: string; revision: number; entry: null }
  /** With `initial`: all entries were shown. What follows are changes. */
  | { type: "current" }
  /** With `initial`: forget what was shown. The entries follow anew, since the changes after the cursor are not kept any more. */
  | { type: "reset" };

export interface Watch<T = any> extends AsyncIterable<Change<T>> {
  /** The place after the latest change. Keep it once that is dealt with. */
  readonly cursor?: string;
}

export interface LeaseOptions {
  /** Seconds after which the lease ends if its holder dies: 30 without it. */
  ttl?: number;
  /** How long to wait for another holder: not at all without it. */
  waitMs?: number;
  /** What others see under the key. */
  value?: Value;
  /** Cancels the waiting. */
  signal?: AbortSignal;
}

export interface Lease {
  readonly key: string;
  /** Greater than that of each holder before: what the work writes to can refuse a smaller one. */
  readonly token: number;
  /** Aborts when the lease is lost. */
  readonly signal: AbortSignal;
}

export interface QueueOptions {
  /** What its keys begin with, before its name: `queue:` without it. */
  prefix?: string;
  /** Runs of a job before it counts as failed: 5 without it. */
  attempts?: number;
  /** The pause before the second attempt: 1,000 without it. It doubles, up to an hour. */
  backoffMs?: number;
  /** Seconds after which the job of a worker that died is free: 30 without it. */
  leaseTtl?: number;
}

export interface Job {
  /** The same at each attempt. */
  readonly id: string;
  /** From 1. */
  readonly attempt: number;
  /** Aborts when the job's lease is lost: another worker may have it. */
  readonly signal: AbortSignal;
}

export interface WorkOptions {
  /** Stops the worker, once the job that it has is done. */
  signal?: AbortSignal;
  /** Return once no job is left, delayed ones included. */
  untilEmpty?: boolean;
  /** Gets the errors of jobs, and without a job those of the store: `console.error` without it. */
  onError?: (error: unknown, job?: Job) => void;
}

export interface Queue<T = any> {
  /** Adds a job, whose task is JSON. Gives its id. */
  add(task: T, options?: CallOptions & { delayMs?: number }): Promise<string>;
  /** A job as an item of a batch, to add it together with other writes. */
  item(task: T, options?: { delayMs?: number }): BatchItem;
  /** Runs one job after the other, each at least once. A job that throws is retried; no error ends the worker. */
  work(handle: (task: T, job: Job) => unknown, options?: WorkOptions): Promise<void>;
  /** Returns the number of jobs that are waiting, delayed or running. Failed jobs do not count. */
  length(options?: CallOptions): Promise<number>;
  /** The jobs that have used up their attempts. They stay until they are deleted. */
  failed(): AsyncGenerator<Entry<{ task: T; attempts: number; error: string }>, void>;
}

export interface Hit {
  readonly allowed: boolean;
  /** Further hits that would be allowed now. */
  readonly remaining: number;
  /** Of a refused hit: when the next one is allowed. */
  readonly retryAfterMs: number;
}

export interface Limiter {
  /** Counts a hit of a visitor, unless it is refused. */
  hit(id: string | number, options?: CallOptions): Promise<Hit>;
}

export type Right = "read" | "write" | "admin" | "metrics";

export interface Grant {
  rights: readonly Right[];
  /** What the keys begin with; none for all keys. */
  prefixes?: readonly string[];
}

export type TokenOptions = CallOptions & (Grant | { grants: readonly Grant[] }) & { ttl?: number; requestsPerSecond?: number };

export interface Token {
  readonly name: string;
  /** The token may do what any of them allows. */
  readonly grants: Required<Grant>[];
  readonly requestsPerSecond?: number;
  readonly createdAt: Date;
  readonly expiresAt?: Date;
}

export interface Access extends Omit<Token, "createdAt"> {
  /** Whether the server asks for a token. */
  readonly tokenRequired: boolean;
}

export interface StoreOptions extends Omit<CallOptions, "signal"> {
  token?: string;
  /** In place of the global `fetch`, as for an agent with a private authority. */
  fetch?: (url: string, init: any) => Promise<any>;
  /** Return every value that is not a JSON document as bytes, even if it is valid text. */
  asBytes?: boolean;
}

export class KvStore {
  /** `url` may have a path, and in a page it may be relative. */
  constructor(url?: string | URL, options?: StoreOptions);
  /** Creates a client from KVSTORE_URL, KVSTORE_TOKEN and KVSTORE_RETRIES. Options take precedence, and an empty variable counts as unset. */
  static fromEnv(options?: StoreOptions): KvStore;
  /** Returns the value instead of the entry, or the default if the key is missing. */
  get<T = any>(key: string, options: CallOptions & { default: T }): Promise<T>;
  /** The entry, or null. */
  get<T = any>(key: string, options?: CallOptions): Promise<Entry<T> | null>;
  /** Returns whether the key exists, without transferring its value. */
  exists(key: string, options?: CallOptions): Promise<boolean>;
  /** The entries of up to 1,000 keys at one moment, in the order of the keys, null for those that are absent. */
  getMany<T = any>(keys: Iterable<string>, options?: CallOptions): Promise<(Entry<T> | null)[]>;
  /** Stores a value. Without `ttl` an earlier expiry ends; `"keep"` keeps it. */
  put<T extends Value>(
    key: string,
    value: T,
    options?: CallOptions & Condition & { ttl?: number | "keep"; contentType?: string },
  ): Promise<Entry<T extends Blob | ArrayBuffer | ArrayBufferView ? Bytes : T>>;
  /** Stores any number of values, in batches that each have the call's time; not atomic. Gives their number. */
  putMany(
    pairs: Iterable<readonly [string | number, Value]> | Record<string, Value>,
    options?: CallOptions & { prefix?: string; ttl?: number },
  ): Promise<number>;
  /** Whether the key was there. */
  delete(key: string, options?: CallOptions & Condition): Promise<boolean>;
  /** Adds to a whole number; an absent key counts from 0. `initialTtl` is for the entry that this call makes. */
  increment(key: string, by?: number, options?: WriteOptions & { initialTtl?: number }): Promise<Entry>;
  /** Changes the members that are named, where null removes one. Null where the key is absent. */
  merge<T = any>(key: string, members: object, options?: WriteOptions): Promise<Entry<T> | null>;
  /** Lets an entry live so many seconds from now, or with null for ever. Null where the key is absent. */
  touch<T = any>(key: string, ttl: number | null, options?: CallOptions & Condition): Promise<Entry<T> | null>;
  /** All or nothing. An entry for each item that leaves one, null for the others. */
  batch(items: Iterable<BatchItem>, options?: CallOptions): Promise<(Entry | null)[]>;
  /** The entries of a range, in the order of their keys. */
  list<T = any>(options?: ListOptions): AsyncGenerator<Entry<T>, void>;
  /** Returns up to `limit` entries of a range. To continue, repeat the call with the page's `nextCursor` as `cursor`. */
  page<T = any>(options?: PageOptions): Promise<Page<T>>;
  /** The number of keys in a range. */
  count(options?: RangeOptions): Promise<number>;
  /** Deletes the keys that begin with a prefix, 10,000 at a time. Gives their number, less those of an answer that was lost. */
  deletePrefix(prefix: string, options?: CallOptions): Promise<number>;
  /** Runs a Redis command and returns its reply. It is not retried if its outcome is unknown. */
  redis<T = any>(command: readonly (string | number)[], options?: CallOptions): Promise<T>;
  /** Calls `show` with all entries under a prefix, in the order of their keys, now and after each change. Gives a function that stops it. */
  live<T = any>(
    prefix: string,
    show: (entries: Entry<T>[]) => void,
    options?: { keysOnly?: boolean; onError?: (error: KvError) => void },
  ): () => void;
  /** Changes as they happen. It goes on after a restart of the server. */
  watch<T = any>(options?: WatchOptions): Watch<T>;
  /** Runs `work` while this client alone holds the key. Throws `ConditionFailed` where another does, `LeaseLost` where it was lost. */
  lease<T>(key: string, options: LeaseOptions, work: (lease: Lease) => T | Promise<T>): Promise<T>;
  /**
   * The value of a key. Where it is absent one caller computes and stores it, and the others wait, up to `waitMs` (60,000).
   * A miss returns the same as a hit, so `T` should be a JSON type. For example, a Date is returned as a string.
   */
  cached<T extends Value>(key: string, options: { ttl?: number; waitMs?: number; signal?: AbortSignal }, compute: () => T | Promise<T>): Promise<T>;
  /** A job queue with delays and retries. */
  queue<T = any>(name: string, options?: QueueOptions): Queue<T>;
  /** A rate limiter that allows each visitor `limit` hits in any `windowMs`. Its keys begin with `prefix`: `limit:` without it. */
  limiter(name: string, options: { limit: number; windowMs: number; prefix?: string }): Limiter;
  /** A signed URL of a value, which needs no token for `ttl` seconds (3,600). A download is saved as `filename`. */
  link(key: string, options?: CallOptions & { ttl?: number; filename?: string }): Promise<string>;
  /** A signed URL of the change feed, for an `EventSource`. */
  changesLink(options?: WatchOptions & { ttl?: number }): Promise<string>;
  /** Makes a token. `token` is its secret, which is shown this once. */
  createToken(name: string, options: TokenOptions): Promise<Token & { readonly token: string }>;
  /** The tokens of the store, without their secrets. */
  tokens(options?: CallOptions): Promise<Token[]>;
  /** Whether there was such a token. */
  revokeToken(name: string, options?: CallOptions): Promise<boolean>;
  /** The rights of this client's token. */
  access(options?: CallOptions): Promise<Access>;
}

/** A call that failed. */
export class KvError extends Error {
  /** The HTTP status, where there was an answer. */
  readonly status?: number;
  /** The kind of problem, such as `too-large`; `unreachable`, `timeout` and `bad-answer` are this client's. */
  readonly code?: string;
  /** What the server says, in a sentence. */
  readonly detail?: string;
  /** Of a write: whether it may have taken effect. */
  readonly outcome?: "not_applied" | "unknown";
  /** Whether the same call may succeed later. */
  readonly isRetryable?: boolean;
  /** Seconds that the server asked to wait. */
  readonly retryAfter?: number;
  /** Of a 429, 503, 504 or 507: why, as docs/reference/errors.md lists it. */
  readonly reason?: string;
  /** Of `putMany`: the values that were stored before it. */
  readonly stored?: number;
  /** Single faults of a request, each with its place. */
  readonly errors?: { pointer: string; detail: string }[];
  /** By which the server's log can be searched. */
  readonly requestId?: string;
}

/** A condition did not hold. */
export class ConditionFailed<T = any> extends KvError {
  /** Of a batch: of the first item whose condition did not hold. */
  readonly key: string;
  /** What is there, or null. Undefined where the token may write and not read. */
  readonly entry: Entry<T> | null;
}

/** A lease ended before its work did: another holder may have it. */
export class LeaseLost extends KvError {}
