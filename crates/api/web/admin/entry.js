// An entry as the page shows it: read with its value, and again whenever it changes.

import * as api from "./api.js";
import { pictureType, text } from "./bytes.js";
import { readListed } from "./collections/field-ttls.js";
import { kindOf, parseHead } from "./collections/heads.js";
import { news } from "./feed.js";
import { binaryFormat } from "./redis/value-types.js";
import { editable } from "./text.js";
import { useEffect, useRef, useState } from "./preact.js";

/** Larger values are shown only when that is asked for. */
const SHOWN_BYTES = 1 << 20;

/** An entry and its value, both of one state; null where the key is absent. */
async function load(key, most, signal) {
  let about = await api.head(key, signal);
  for (let tries = 0; about && tries < 5; tries += 1) {
    const found = await (kindOf(about.content_type) === "hash" ? readListed(key, signal) : api.read(key, { most, signal }));
    // A collection is not edited here, so it does not need the same revision twice. A busy queue would rarely have it.
    const collection = kindOf(about.content_type) && found.bytes && parseHead(found.type, found.bytes);
    if (collection) return { about, ...found, collection, forms: [] };
    if (found.revision === about.revision || tries === 4) return withForms({ about, ...found });
    about = await api.head(key, signal);
  }
  return null;
}

/** The forms in which it can be looked at; the first fits best. */
function withForms(entry) {
  if (!entry.bytes) return { ...entry, forms: [] };
  const found = text(entry.bytes);
  const form = found === null ? null : editable(found, entry.about.content_type);
  const picture = pictureType(entry.about.content_type, entry.bytes);
  const format = binaryFormat(entry.about.content_type, entry.bytes);
  const forms = [
    picture && "Picture",
    format && "Hex",
    found !== null && (form?.document ? "JSON" : "Text"),
    form?.document && /^\s*[{[]/u.test(found) && "Tree",
    !format && "Hex",
  ].filter(Boolean);
  return { ...entry, text: found, form, forms, picture, format };
}

/** The value of a key, read again as it changes. `draft` is what was typed over it, or null. */
export function useEntry(key) {
  const [entry, show] = useState(null);
  const [error, fail] = useState(null);
  const [draft, type] = useState(null);
  const state = useRef({});
  Object.assign(state.current, { entry, draft });
  const read = async (most = SHOWN_BYTES) => {
    state.current.stop?.abort();
    const stop = state.current.stop = new AbortController();
    try {
      const found = await load(key, most, stop.signal);
      if (stop.signal.aborted) return;
      fail(null);
      show(found ?? { isGone: true });
    } catch (problem) {
      if (problem.name !== "AbortError" && !stop.signal.aborted) fail(problem);
    }
  };
  useEffect(() => {
    read();
    const unfollow = news.follow((changes) => {
      const { entry: shown, draft: typed } = state.current;
      const change = changes ? changes.findLast((one) => one.key === key) : {};
      // What somebody types stays: they are asked when they save.
      if (change && typed === null && (!shown?.about || change.revision !== shown.about.revision || change.type !== "put")) read();
    });
    return () => {
      unfollow();
      state.current.stop.abort();
    };
  }, []);
  return { entry, error, draft, type, read };
}
