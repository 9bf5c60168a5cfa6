// An entry as the page shows it: read with its value, and again whenever it changes.

import * as api from "./api.js";
import { pictureType, text } from "./bytes.js";
import { readListed, readValueOrHead } from "./collections/field-ttls.js";
import { kindOf, parseHead } from "./collections/heads.js";
import { countPagedFields } from "./collections/paged-hashes.js";
import { Draft, handedOver } from "./editing/draft.js";
import { news } from "./feed.js";
import { binaryFormat } from "./redis/value-types.js";
import { Shared, useShared } from "./shared.js";
import { editable } from "./text.js";
import { useEffect, useLayoutEffect, useRef, useState } from "./preact.js";

/** Larger values are shown only when that is asked for. */
const SHOWN_BYTES = 1 << 20;
/** How often a key is checked if the change feed does not cover it. */
const POLL_MS = 2000;
const NO_CHANGES = new Shared(null);

/** An entry and its value, both of one state; null where the key is absent. */
async function load(key, most, signal) {
  let about = await api.head(key, signal);
  for (let tries = 0; about && tries < 5; tries += 1) {
    const found = await (kindOf(about.content_type) ? readListed(key, signal) : readValueOrHead(key, { most, signal }));
    // A collection is not edited here, so it does not need the same revision twice. A busy queue would rarely have it.
    const collection = found.bytes && parseHead(found.type, found.bytes);
    if (collection) return { about: { ...about, content_type: found.type }, ...found, collection, forms: [] };
    if (found.revision === about.revision || tries === 4) return withTable(withForms({ about, ...found }), signal);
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

/** Adds the form "Table" and the number of `fields` to a paged hash that a read returns as a JSON object. */
async function withTable(entry, signal) {
  const fields = await countPagedFields(entry.about.key, entry, signal);
  return fields ? { ...entry, fields, forms: ["Table", ...entry.forms] } : entry;
}

const draftOf = ({ about, form }) => (form ? new Draft({ text: form.shown, revision: about.revision, type: about.content_type, form }) : null);
const isUnsaved = (draft) => Boolean(draft) && draft.state !== "unchanged";

/** Calls `read` when the key may have changed. `state` has the `entry` and the `draft` that are shown. */
function useChanges(key, isInFeed, state, read) {
  useEffect(() => news.follow((changes) => {
    const change = changes ? changes.findLast((one) => one.key === key) : {};
    if (!change || (change.type === "put" && change.revision === state.entry?.about?.revision)) return;
    if (!isUnsaved(state.draft) || change.revision === state.draft.base.revision) read();
  }), []);
  useEffect(() => {
    if (isInFeed) return undefined;
    const stop = new AbortController();
    let timer;
    const poll = async () => {
      if (!document.hidden && !isUnsaved(state.draft)) {
        const about = await api.head(key, stop.signal).catch(() => state.entry?.about);
        if (!stop.signal.aborted && about?.revision !== state.entry?.about?.revision) await read();
      }
      if (!stop.signal.aborted) timer = setTimeout(poll, POLL_MS);
    };
    timer = setTimeout(poll, POLL_MS);
    return () => {
      stop.abort();
      clearTimeout(timer);
    };
  }, [isInFeed]);
}

/** The value of a key, read again as it changes. `draft` has the text of its editor, and is null if the value can't be edited. */
export function useEntry(key, isInFeed) {
  const [, draw] = useState(0);
  const state = useRef({ entry: null, error: null, draft: handedOver.get(key) ?? null, actions: 0, most: SHOWN_BYTES }).current;
  const update = (changes) => {
    Object.assign(state, changes);
    draw((times) => times + 1);
  };
  const show = (entry) => {
    const isBase = state.draft && !entry.collection && entry.about?.revision === state.draft.base.revision;
    if (isBase) update({ entry, error: null });
    // What somebody types stays: they are asked when they save.
    else if (!isUnsaved(state.draft)) update({ entry, error: null, draft: draftOf(entry) });
  };
  const read = (most = state.most) => {
    state.stop?.abort();
    if (state.isClosed) return undefined;
    const { signal } = state.stop = new AbortController();
    // The editor must not close because a save has made its value large. A character takes up to three bytes.
    state.most = 3 * state.draft?.text.length > most ? Infinity : most;
    return load(key, state.most, signal).then((found) => {
      if (!signal.aborted) show(found ?? { isGone: true });
    }, (error) => {
      if (signal.aborted) return;
      if (error.status === 404) show({ isGone: true });
      else update({ error });
    });
  };
  /** Runs an action that changes the key. It would make a draft's base obsolete, so the two exclude each other. */
  const change = async (action) => {
    if (isUnsaved(state.draft)) throw new Error("This key has an unsaved edit. Save or discard the edit first.");
    update({ actions: state.actions + 1 });
    try {
      await action();
    } finally {
      update({ actions: state.actions - 1 });
      read();
    }
  };

  const { entry, error, draft } = state;
  useShared(draft?.changes ?? NO_CHANGES);
  useChanges(key, isInFeed, state, read);
  useLayoutEffect(() => { if (!isUnsaved(draft) || !entry) read(); }, [isUnsaved(draft)]);
  useLayoutEffect(() => {
    handedOver.delete(key);
    return () => {
      if (state.draft?.state === "saving") handedOver.set(key, state.draft);
      state.isClosed = true;
      state.stop?.abort();
    };
  }, []);
  const rebase = (from, to) => state.draft?.rebase(from, to);
  const type = (typed, caret) => {
    // The text was typed over the draft that is drawn, even if a read has just replaced that draft.
    update({ draft });
    draft.edit(typed, caret);
  };
  return { entry, error, draft, isUnsaved: isUnsaved(draft), isLocked: state.actions > 0, type, read, change, rebase };
}
