"use client";
/** Hooks for React 18 and later. The rest of the client does not import React. */

import { useEffect, useState } from "react";

import { check } from "./options.js";

const LOADING = { entries: [], isLoading: true };

export function useLive(kv, prefix, options = {}) {
  const { keysOnly } = check(options, ["keysOnly"]);
  const subscribe = (set) => {
    let entries = LOADING.entries;
    const onError = (error) => set({ entries, isLoading: false, error });
    return kv.live(prefix, (shown) => set({ entries: (entries = shown), isLoading: false }), { keysOnly, onError });
  };
  return useSubscription(subscribe, [kv, prefix, keysOnly]) ?? LOADING;
}

export function useLink(kv, key, options = {}) {
  const { ttl, filename } = check(options, ["ttl", "filename"]);
  const subscribe = (set) => {
    const stop = new AbortController();
    const { signal } = stop;
    kv.link(key, { ttl, filename, signal }).then(set, (error) => signal.aborted || console.error(error));
    return () => stop.abort();
  };
  return useSubscription(subscribe, [kv, key, ttl, filename]);
}

/** The latest value for these inputs, never one for earlier inputs. Without a client, or a key, nothing is asked. */
function useSubscription(subscribe, inputs) {
  const [state, setState] = useState();
  useEffect(() => (inputs[0] && inputs[1] != null ? subscribe((value) => setState({ inputs, value })) : undefined), inputs);
  return state?.inputs.every((input, at) => input === inputs[at]) ? state.value : undefined;
}
