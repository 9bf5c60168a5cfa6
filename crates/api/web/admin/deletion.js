// Deletion of a key, a selection or a folder, with undo.
//
// The server has no trash: the page reads the entries first, deletes the revisions that it read, and keeps them for as long as undo is
// offered. Undo writes them again where the key is still absent, with their types and expiry; versions begin at 1.
// The entry of a paged collection does not contain its elements, so its deletion can't be undone and needs a confirmation that says so.

import * as api from "./api.js";
import { batches, hasPassed, itemOf } from "./batches.js";
import { storeAtomically } from "./collections/append-lines.js";
import { KINDS, lengthInWords } from "./collections/heads.js";
import { pagedFieldArrays } from "./collections/paged-hashes.js";
import { ask, mayDelete, offerUndo, tell } from "./dialogs.js";
import { announce, reloadAll } from "./feed.js";
import { object } from "./json.js";
import { withProgress } from "./progress.js";
import { itemMembers, parseEntry } from "./stored.js";
import { counted, partOf, some } from "./words.js";

/** What the page keeps for an undo. */
const KEPT_KEYS_MAX = 10_000;
const KEPT_CHARS_MAX = 64 << 20;
const ATTEMPTS = 3;

const KEEP_COPY = "To keep a copy, first use kvstore export.";
const NO_UNDO = `This can't be undone. ${KEEP_COPY}`;
const outlook = (count) => (count > KEPT_KEYS_MAX ? NO_UNDO : "You can undo it for ten seconds.");

/** An entry of an answer as `{key, revision, expiresAt, head, json}`; `json` has the members that store it again.
 * A paged hash that was read as a JSON object also has `hash`, with which it is stored in pages again. */
async function kept(text) {
  const entry = parseEntry(text);
  const { key, revision, expiresAt, redisName, head } = entry;
  const arrays = entry.form === "document" && await pagedFieldArrays(key, entry.value);
  const hash = arrays && { type: "hash", arrays, redisName, expiresAt, replace: false };
  return { key, revision, expiresAt, head, hash, json: object(itemMembers(entry)) };
}

/** The entries of those keys that exist. */
async function* entriesOf(keys) {
  for await (const text of api.entriesOf(keys)) yield await kept(text);
}

async function* entriesBelow(prefix) {
  for await (const text of api.entriesBelow(prefix)) yield await kept(text);
}

/** All entries; null where they are more than the page keeps. */
async function collect(entries) {
  const all = [];
  let chars = 0;
  for await (const entry of entries) {
    chars += entry.json.length;
    if (all.push(entry) > KEPT_KEYS_MAX || chars > KEPT_CHARS_MAX) return null;
  }
  return all;
}

const deletion = ({ key, revision }) => `{"key":${JSON.stringify(key)},"delete":true${revision ? `,"if_match":${revision}` : ""}}`;
const keysOf = (entries) => entries.map(({ key }) => key);
const isPaged = ({ head }) => Boolean(head?.isPaged);

/** Deletes entries, and gives them as they were then. One that changed is read again; one that keeps changing goes without a condition. */
async function deletePart(part) {
  const confirmed = new Set(keysOf(part.filter(isPaged)));
  // A collection whose undo was promised always has a condition, because undo would otherwise lose its newest elements.
  const needsUndo = ({ key, head }) => Boolean(head) && !confirmed.has(key);
  for (let [entries, attempt] = [part, 1]; entries.length; attempt += 1) {
    try {
      await api.batch(entries.map((entry) => deletion({ key: entry.key, revision: (attempt < ATTEMPTS || needsUndo(entry)) && entry.revision })));
      return entries;
    } catch (error) {
      if (error instanceof api.OutcomeUnknown) error.entries = entries;
      if (error.status !== 412) throw error;
      entries = await collect(entriesOf(keysOf(entries)));
      const hasGrown = entries?.some((entry) => needsUndo(entry) && isPaged(entry));
      if (!entries || hasGrown || attempt === ATTEMPTS) throw new Error("Another client is changing these keys. Try again.");
    }
  }
  return [];
}

const creation = (entry) => `${itemOf(entry).slice(0, -1)},"if_none_match":"*"}`;

/** Stores the entries whose keys are absent; gives their number. */
async function restorePart(part) {
  for (let [entries, attempt] = [part, 1]; entries.length; attempt += 1) {
    try {
      await api.batch(entries.map(creation));
      return entries.length;
    } catch (error) {
      if (error.status !== 412 || attempt === ATTEMPTS) throw error;
      const taken = new Set();
      for await (const { key } of entriesOf(keysOf(entries))) taken.add(key);
      entries = entries.filter(({ key }) => !taken.has(key));
    }
  }
  return 0;
}

/** Stores a paged hash if its key is absent; gives the number of stored keys. */
async function restoreHash({ key, hash }, report) {
  try {
    await storeAtomically(key, hash, report);
    return 1;
  } catch (error) {
    if (error.status !== 412) throw error;
    return 0;
  }
}

/** The undo of a deletion. After a failure it can be called again, and goes on where it was.
 * If a write `isInDoubt`, a key that exists may never have been deleted, or may have been restored already. */
function undoOf(entries, isInDoubt = false) {
  const parts = [...batches(entries.filter(({ hash }) => !hash)), ...entries.filter(({ hash }) => hash).map((entry) => [entry])];
  let [restored, expired] = [0, 0];
  const state = (share) => partOf(restored, `${counted(entries.length, "key")} restored`, share);
  const restoreAll = async (report) => {
    for (; parts.length; parts.shift()) {
      report(state());
      const live = parts[0].filter(({ expiresAt }) => !hasPassed(expiresAt));
      const count = await (live[0]?.hash ? restoreHash(live[0], (share) => report(state(share))) : restorePart(live));
      restored += count;
      expired += parts[0].length - live.length;
    }
  };
  return async () => {
    try {
      await withProgress("Undo", restoreAll);
    } catch (error) {
      isInDoubt ||= error instanceof api.OutcomeUnknown;
      throw restored ? new Error(`${state()}. ${error.message} Choose Undo again to restore the others.`, { cause: error }) : error;
    } finally {
      reloadAll();
    }
    const taken = entries.length - restored - expired;
    tell([
      `${counted(restored, "key")} restored.`,
      taken && `${counted(taken, "key")} ${isInDoubt ? "already existed" : "had been written again and kept the newer value"}.`,
      expired && `${counted(expired, "key")} had expired.`,
    ].filter(Boolean).join(" "));
  };
}

async function deleteWithUndo(entries) {
  const deleted = [];
  let inDoubt = [];
  try {
    await withProgress("Deletion", async (report) => {
      for (const part of batches(entries)) {
        report(partOf(deleted.length, `${counted(entries.length, "key")} deleted`));
        deleted.push(...await deletePart(part));
      }
    });
  } catch (error) {
    inDoubt = error.entries ?? [];
    throw error;
  } finally {
    // Also of the parts before one that failed.
    announce(keysOf(deleted).map((key) => ({ type: "delete", key, revision: Infinity })));
    const affected = [...deleted, ...inDoubt];
    const restorable = affected.filter((entry) => !isPaged(entry));
    const done = [
      deleted.length && `${counted(deleted.length, "key")} deleted.`,
      inDoubt.length && `${counted(inDoubt.length, deleted.length ? "more key" : "key")} may have been deleted.`,
    ].filter(Boolean).join(" ");
    const exception = restorable.length < affected.length ? ` Undo restores only ${restorable.length.toLocaleString("en")} of them.` : "";
    if (restorable.length) offerUndo(done + exception, undoOf(restorable, inDoubt.length > 0), { stays: inDoubt.length > 0 });
    else if (deleted.length) tell(done);
  }
}

/** Asks whether to go on if the entries include paged collections. */
async function mayLosePaged(entries) {
  const paged = keysOf(entries.filter(isPaged));
  const text = `Undo can't restore collections that are stored in pages or have field TTLs: ${some(paged)}. ${KEEP_COPY}`;
  return !paged.length || ask({ title: `Delete ${counted(paged.length, "collection")} without undo?`, text, ok: "Delete", danger: true });
}

/** Deletes after a question, with undo where the entries can be kept, and else by `forGood`. Gives whether they are deleted. */
async function deleteMany({ total, which, entries, forGood, isRange }) {
  const confirm = (number, text) => {
    const count = counted(number, "key");
    return mayDelete(number, { title: `Delete ${count}?`, text: `${text} ${outlook(number)}`, ok: `Delete ${count}` });
  };
  // The server deletes a range as it is then, so no number can be promised.
  const confirmRange = (number, reason) =>
    mayDelete(number, { title: "Delete all these keys?", text: `${which} ${reason} Keys that are added in the meantime are deleted too. ${NO_UNDO}`, ok: "Delete all" });
  if (!(await (isRange && total > KEPT_KEYS_MAX ? confirmRange(total, `There are now ${counted(total, "key")}.`) : confirm(total, which)))) return false;
  const all = total <= KEPT_KEYS_MAX && await collect(entries);
  if (all) {
    // Only the entries that were just read are deleted, so the second number is final.
    if (all.length > total && !(await confirm(all.length, `${which} More keys have been added since they were counted.`))) return false;
    if (!(await mayLosePaged(all))) return false;
    await deleteWithUndo(all);
    return true;
  }
  const question = { title: "Delete without undo?", text: `These values are too large for the browser to keep for undo. ${NO_UNDO}`, ok: "Delete", danger: true };
  if (all === null && !(await (isRange ? confirmRange(total, "They are too many or too large for the browser to keep for undo.") : ask(question)))) return false;
  let done = 0;
  try {
    await withProgress("Deletion", (report) => forGood((number) => {
      done = number;
      report(`${counted(done, "key")} deleted`);
    }));
    tell(`${counted(done, "key")} deleted.`);
  } catch (error) {
    throw done ? new Error(`${counted(done, "key")} deleted before an error. ${error.message}`, { cause: error }) : error;
  } finally {
    reloadAll();
  }
  return true;
}

/** Deletes the keys that begin with a prefix. */
export async function deleteRange(prefix) {
  tell("Counting…");
  const total = await api.count(prefix);
  tell(total ? null : "There is nothing to delete.");
  if (!total) return false;
  const which = prefix ? `All keys that start with ${JSON.stringify(prefix)}.` : "All keys in this store.";
  const forGood = (report) => api.deleteRange(prefix, report);
  return deleteMany({ total, which, entries: entriesBelow(prefix), forGood, isRange: true });
}

/** Deletes these keys. */
export function deleteKeys(keys) {
  const forGood = async (report) => {
    let done = 0;
    for (const part of batches(keys.map((key) => ({ key, json: deletion({ key }) })))) {
      await api.batch(part.map(({ json }) => json));
      report(done += part.length);
    }
  };
  return deleteMany({ total: keys.length, which: `${some(keys)}.`, entries: entriesOf(keys), forGood });
}

/** Deletes a key, if it still has the revision that is shown. `head` is that of a collection. */
export async function deleteKey(key, revision, head) {
  const text = head?.isPaged ? `${key}, a ${KINDS[head.kind].name} with ${lengthInWords(head)}. ${NO_UNDO}` : `${key}. ${outlook(1)}`;
  if (!(await mayDelete(1, { title: "Delete this key?", text }))) return false;
  const { value: entry } = await entriesOf([key]).next();
  if (entry && !head?.isPaged && !(await mayLosePaged([entry]))) return false;
  await api.remove(key, revision).catch((error) => {
    if (error instanceof api.OutcomeUnknown && entry && !isPaged(entry)) offerUndo("The key may have been deleted.", undoOf([entry], true), { stays: true });
    throw error;
  });
  announce([{ type: "delete", key, revision: Infinity }]);
  if (entry && !isPaged(entry)) offerUndo("Deleted.", undoOf([entry]));
  else tell("Deleted.");
  return true;
}
