import type { Entry, KvError, KvStore } from "./kvstore.js";

export interface Live<T = any> {
  /** In the order of their keys. */
  readonly entries: readonly Entry<T>[];
  /** True until the first entries, or the first error, have come. */
  readonly isLoading: boolean;
  /** Why the entries are not current. After a transient error the hook goes on, and clears it. */
  readonly error?: KvError;
}

/** The entries under a prefix, kept current. Make `kv` outside the component, or in `useMemo`; while an argument is null nothing is asked. */
export function useLive<T = any>(kv: KvStore | null | undefined, prefix: string | null | undefined, options?: { keysOnly?: boolean }): Live<T>;

/** A signed link to a value, for an `<img>` or a download; undefined until it has come. */
export function useLink(
  kv: KvStore | null | undefined,
  key: string | null | undefined,
  options?: { ttl?: number; filename?: string },
): string | undefined;
