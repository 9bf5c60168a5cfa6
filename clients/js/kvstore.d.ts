/** A string, bytes, a BigInt, or any JSON-serializable value. */
export type Value = string | number | bigint | boolean | null | object;

/** `Uint8Array<ArrayBuffer>`, which a `Blob` takes, in a form that TypeScript before 5.7 reads too. */
export type Bytes = ReturnType<Uint8Array["slice"]>;

/** Options that every call accepts. */
export interface CallOptions {
  /** Cancels the call. */
  signal?: AbortSignal;
  /** The time limit for the call, including retries. The default is 30,000, or the client's setting. */
  timeoutMs?: number;
  /** The maximum number of retries, not counting status 429. By default, only the timeout limits them. */
  retries?: number;
}

/** The precondition of a write, which throws `ConditionFailed` if it is not met. Set at most one field. */
export interface Condition {
  /** The entry still has this revision. */
  ifRevision?: number;
  /** The key is absent. */
  ifAbsent?: true;
  /** The key exists. */
  ifPresent?: true;
}

export interface WriteOptions extends CallOptions, Condition {
  /** Seconds to live. A fraction is rounded up. */
  ttl?: number;
}

/** A key with its value, revision and times. */
export class Entry<T = any> {
  readonly key: string;
  /**
   * A string, bytes, or a JSON document. It is absent if only keys were requested, or if `elementsUrl` is set.
   * An integer is a BigInt if a Number would print it with other digits.
   */
  readonly value: T;
  /** Set if the key holds a large Redis collection, which has no value. This is the path from which its elements can be read. */
  readonly elementsUrl?: string;
  readonly contentType?: string;
  /** 1 at creation, one more at each update. */
  readonly version: number;
  /** The revision of the last write to this key. */
  readonly revision: number;
  readonly createdAt: Date;
  readonly updatedAt: Date;
  readonly expiresAt?: Date;
  /** Returns the value as bytes. A document is serialized as JSON. */
  bytes(): Bytes;
}

/** A part of a batch: a put, a delete, a check, an increment or a merge. */
export type BatchItem = { key: string } & Condition &
  (
    | { value: Value; contentType?: string; ttl?: number | "keep" }
    | { delete: true }
    | { check: true }
    | { increment: number | bigint; ttl?: number | null; initialTtl?: number }
    | { merge: object; ttl?: number | null }
  );

export interface RangeOptions extends CallOptions {
  prefix?: string;
  /** Selects the keys that contain this substring. */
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
  /** The maximum number of entries. */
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
  /** The `cursor` of an earlier watch to resume. By default, the watch starts at the current revision. */
  cursor?: string;
  /** Sends the existing entries first. */
  initial?: boolean;
  /** Entries without their values. */
  keysOnly?: boolean;
}

export type Change<T = any> =
  | { type: "put"; key: string; revision: number; entry: Entry<T> }
  | { type: "delete" | "expire"; key: string; revision: number; entry: null }
  /** With `initial`, this follows the last existing entry. */
  | { type: "current" }
  /** With `initial`, this means that the cursor has expired. Discard your copy, because all entries are sent again. */
  | { type: "reset" };

export interface Watch<T = any> extends AsyncIterable<Change<T>> {
  /** The position after the latest change. Save it once you have processed that change. */
  readonly cursor?: string;
}

export interface LeaseOptions {
  /** Seconds until the lease expires if its holder dies. The default is 30. */
  ttl?: number;
  /** How long to wait for the lock. The default is 0. */
  waitMs?: number;
  /** The value to store under the lease's key. */
  value?: Value;
  /** Cancels the waiting. */
  signal?: AbortSignal;
}

export interface Lease {
  readonly key: string;
  /** A fencing token that increases with each holder, so other systems can reject stale writes. */
  readonly token: number;
  /** Aborts when the lease is lost. */
  readonly signal: AbortSignal;
}

export interface QueueOptions {
  /** The key prefix that precedes the queue's name. The default is `queue:`. */
  prefix?: string;
  /** The number of attempts before a job counts as failed. The default is 5. */
  attempts?: number;
  /** The delay before the first retry, which then doubles up to an hour. The default is 1,000. */
  backoffMs?: number;
  /** Seconds until a dead worker's job is retried. The default is 30. */
  leaseTtl?: number;
}

export interface Job {
  /** The same at each attempt. */
  readonly id: string;
  /** The attempt number, starting at 1. */
  readonly attempt: number;
  /** Aborts when the job's lease is lost: another worker may have it. */
  readonly signal: AbortSignal;
}

export interface WorkOptions {
  /** Stops the worker after its current job. */
  signal?: AbortSignal;
  /** Return once no job is left, delayed ones included. */
  untilEmpty?: boolean;
  /** Receives job errors, and store errors without a `job`. The default is `console.error`. */
  onError?: (error: unknown, job?: Job) => void;
}

export interface Queue<T = any> {
  /** Adds a job whose task is bytes or JSON-serializable, and returns the job's ID. */
  add(task: T, options?: CallOptions & { delayMs?: number }): Promise<string>;
  /** Returns a batch item that adds a job atomically with other writes. */
  item(task: T, options?: { delayMs?: number }): BatchItem;
  /** Runs one job after the other, each at least once. A job that throws is retried; no error ends the worker. */
  work(handle: (task: T, job: Job) => unknown, options?: WorkOptions): Promise<void>;
  /** Returns the number of jobs that are waiting, delayed or running. Failed jobs do not count. */
  length(options?: CallOptions): Promise<number>;
  /** The jobs that have used up their attempts. They stay until they are deleted. */
  failed(options?: CallOptions): AsyncGenerator<Entry<{ task: T; attempts: number; error: string }>, void>;
}

export interface Hit {
  readonly allowed: boolean;
  /** Further hits that would be allowed now. */
  readonly remaining: number;
  /** If the hit was rejected, the time until the next one is allowed. */
  readonly retryAfterMs: number;
}

export interface Limiter {
  /** Counts a hit of a visitor, unless it is refused. */
  hit(id: string | number | bigint, options?: CallOptions): Promise<Hit>;
}

export type Right = "read" | "write" | "admin" | "metrics" | "reserve";

export interface Grant {
  rights: readonly Right[];
  /** The permitted key prefixes. Omit them to permit all keys. */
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
  /** Replaces the global `fetch`, for example to trust a private CA. */
  fetch?: (url: string, init: any) => Promise<any>;
  /** Return every value that is not a JSON document, and every string in a Redis reply, as bytes, even if it is valid text. */
  asBytes?: boolean;
  /** Sends concurrent gets in one request, and in `@kvstore/client/node` small writes too. It is on there by default, unless `fetch` is set. */
  combineGets?: boolean;
}

export class KvStore {
  /** `url` may have a path, and in a page it may be relative. */
  constructor(url?: string | URL, options?: StoreOptions);
  /** Creates a client from KVSTORE_URL, KVSTORE_TOKEN and KVSTORE_RETRIES. Options take precedence, and an empty variable counts as unset. */
  static fromEnv(options?: StoreOptions): KvStore;
  /** Returns the value instead of the entry, or the default if the key is missing. */
  get<T = any>(key: string, options: CallOptions & { default: T }): Promise<T>;
  /** Returns the entry, or null if the key is missing. */
  get<T = any>(key: string, options?: CallOptions): Promise<Entry<T> | null>;
  /** Returns whether the key exists, without transferring its value. */
  exists(key: string, options?: CallOptions): Promise<boolean>;
  /** Reads up to 1,000 keys atomically. Returns their entries in the requested order, with null for each missing key. */
  getMany<T = any>(keys: Iterable<string>, options?: CallOptions): Promise<(Entry<T> | null)[]>;
  /** Stores a value. Omit `ttl` to clear the expiry, or pass `"keep"` to preserve it. */
  put<T extends Value>(
    key: string,
    value: T,
    options?: CallOptions & Condition & { ttl?: number | "keep"; contentType?: string },
  ): Promise<Entry<T extends Blob | ArrayBuffer | ArrayBufferView ? Bytes : T>>;
  /** Stores values in batches and returns their number. The call is not atomic, and the timeout applies to each batch. */
  putMany(
    pairs: Iterable<readonly [string | number | bigint, Value]> | Record<string, Value>,
    options?: CallOptions & { prefix?: string; ttl?: number },
  ): Promise<number>;
  /** Deletes a key and returns whether it existed. */
  delete(key: string, options?: CallOptions & Condition): Promise<boolean>;
  /** Adds to an integer. A missing key starts at 0, and `initialTtl` applies only if this call creates the key. */
  increment(key: string, by?: number | bigint, options?: WriteOptions & { initialTtl?: number }): Promise<Entry>;
  /** Updates fields of a JSON object, and removes those that are set to null. Returns null if the key is missing. */
  merge<T = any>(key: string, members: object, options?: WriteOptions): Promise<Entry<T> | null>;
  /** Sets a key's TTL in seconds, or clears it if `ttl` is null. Returns null if the key is missing. */
  touch<T = any>(key: string, ttl: number | null, options?: CallOptions & Condition): Promise<Entry<T> | null>;
  /** Applies the items atomically. Returns each item's resulting entry, or null if it has none. */
  batch(items: Iterable<BatchItem>, options?: CallOptions): Promise<(Entry | null)[]>;
  /** The entries of a range, in the order of their keys. */
  list<T = any>(options?: ListOptions): AsyncGenerator<Entry<T>, void>;
  /** Returns up to `limit` entries of a range. To continue, repeat the call with the page's `nextCursor` as `cursor`. */
  page<T = any>(options?: PageOptions): Promise<Page<T>>;
  /** The number of keys in a range. */
  count(options?: RangeOptions): Promise<number>;
  /** Deletes all keys with a prefix, 10,000 at a time. Returns their number. It is not retried if its outcome is unknown. */
  deletePrefix(prefix: string, options?: CallOptions): Promise<number>;
  /** Runs a Redis command and returns its reply. It is not retried if its outcome is unknown. */
  redis<T = any>(command: readonly (string | number | bigint | ArrayBuffer | ArrayBufferView)[], options?: CallOptions): Promise<T>;
  /** Calls `show` with all entries under a prefix in key order, now and after each change. Returns a function that stops it. */
  live<T = any>(
    prefix: string,
    show: (entries: Entry<T>[]) => void,
    options?: { keysOnly?: boolean; onError?: (error: KvError) => void },
  ): () => void;
  /** Yields changes as they happen, and reconnects if the server restarts. */
  watch<T = any>(options?: WatchOptions): Watch<T>;
  /** Runs `work` under a lock. Throws `ConditionFailed` if another client holds the lock, or `LeaseLost` if it is lost. */
  lease<T>(key: string, options: LeaseOptions, work: (lease: Lease) => T | Promise<T>): Promise<T>;
  /**
   * Returns a key's value. On a miss, one caller computes and stores it while the others wait for up to `waitMs` (60,000).
   * A miss returns the same as a hit, so `T` should be a JSON type. For example, a Date is returned as a string.
   */
  cached<T extends Value>(key: string, options: { ttl?: number; waitMs?: number; leaseTtl?: number; signal?: AbortSignal }, compute: () => T | Promise<T>): Promise<T>;
  /** A job queue with delays and retries. */
  queue<T = any>(name: string, options?: QueueOptions): Queue<T>;
  /** Returns a rate limiter that allows each visitor `limit` hits in any `windowMs`. The default key prefix is `limit:`. */
  limiter(name: string, options: { limit: number; windowMs: number; prefix?: string }): Limiter;
  /** A signed URL of a value, which needs no token for `ttl` seconds (3,600). A download is saved as `filename`. */
  link(key: string, options?: CallOptions & { ttl?: number; filename?: string }): Promise<string>;
  /** A signed URL of the change feed, for an `EventSource`. */
  changesLink(options?: WatchOptions & { ttl?: number }): Promise<string>;
  /** Creates a token. Only this call returns the secret, in the field `token`. */
  createToken(name: string, options: TokenOptions): Promise<Token & { readonly token: string }>;
  /** The tokens of the store, without their secrets. */
  tokens(options?: CallOptions): Promise<Token[]>;
  /** Revokes a token and returns whether it existed. */
  revokeToken(name: string, options?: CallOptions): Promise<boolean>;
  /** Returns the permissions of this client's token. */
  access(options?: CallOptions): Promise<Access>;
}

/** A call that failed. */
export class KvError extends Error {
  /** The HTTP status, if there was a response. */
  readonly status?: number;
  /** The kind of problem, such as `too-large`; `unreachable`, `timeout` and `bad-answer` are this client's. */
  readonly code?: string;
  /** The server's explanation. */
  readonly detail?: string;
  /** For a write, whether it may have been applied. */
  readonly outcome?: "not_applied" | "unknown";
  /** Whether the same call may succeed later. */
  readonly isRetryable?: boolean;
  /** Seconds that the server asked to wait. */
  readonly retryAfter?: number;
  /** For status 429, 503, 504 or 507, a reason code from docs/reference/errors.md. */
  readonly reason?: string;
  /** For `putMany`, the number of values that were stored before the error. */
  readonly stored?: number;
  /** Validation errors, each with a JSON pointer into the request. */
  readonly errors?: { pointer: string; detail: string }[];
  /** The request's ID in the server log. */
  readonly requestId?: string;
}

/** A condition did not hold. */
export class ConditionFailed<T = any> extends KvError {
  /** The key whose precondition failed. For a batch, this is the first such key. */
  readonly key: string;
  /** The current entry, or null. It is undefined if the token lacks the read permission. */
  readonly entry: Entry<T> | null;
}

/** A lease ended before its work did: another holder may have it. */
export class LeaseLost extends KvError {}
