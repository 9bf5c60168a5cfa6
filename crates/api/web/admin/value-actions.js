// What can be done with a key as a whole: copy, copy as code, download, replace by a file, rename, delete.

import { access, has, may } from "./access.js";
import * as api from "./api.js";
import { base64, saveFile, text } from "./bytes.js";
import { copy } from "./clipboard.js";
import { readAsJson } from "./collections/contents.js";
import { readStored } from "./collections/field-ttls.js";
import { KINDS, kindOf, parseHead, whyPaged } from "./collections/heads.js";
import { pagedFieldArrays } from "./collections/paged-hashes.js";
import { COLLECTION_SNIPPETS } from "./collections/snippets.js";
import { deleteKey } from "./deletion.js";
import { ask, attempt, tell } from "./dialogs.js";
import { choose, typeOfFile } from "./drop.js";
import { announce } from "./feed.js";
import { Icon } from "./icons.js";
import { Menu } from "./menu.js";
import { go, place, urlOf } from "./place.js";
import { ESCAPED_NAME_CHARS_MAX, escapeName, unescapeName } from "./redis/escapes.js";
import { SNIPPETS } from "./snippets.js";
import { size } from "./words.js";
import { html } from "./preact.js";

const TYPES = ["application/json", "text/plain", "text/html", "text/markdown", "application/octet-stream"];
/** The limits for all elements of a collection together. */
const COPIED_CHARS_MAX = 16 << 20;
const DOWNLOADED_CHARS_MAX = 512 << 20;

/** Stands for the head of a paged hash that a read returns as a JSON object. */
const PAGED_HASH = { kind: "hash", isPaged: true };

const WHY_NO_FILE = "can't be replaced with a file, because that would discard its elements. Delete the key first.";
const WHY_NO_TYPE = "has a fixed media type, which identifies it as a collection.";

/** Throws if the media type is that of a collection. `reason` completes the sentence "A list ...". */
function rejectCollection(type, reason) {
  if (kindOf(type)) throw new Error(`A ${KINDS[kindOf(type)].name} ${reason}`);
}

/** Throws if a head is paged, because the browser can't copy the elements and check both keys in one atomic step. */
function rejectPaged(head, keepsOld) {
  const [verb, command] = keepsOld ? ["duplicate", "COPY"] : ["rename", "RENAME"];
  if (head?.isPaged) throw new Error(`The browser can't ${verb} a ${KINDS[head.kind].name} that ${whyPaged(head)}. Use the Redis command ${command}.`);
}

async function copyValue(key) {
  const { bytes, type } = await readStored(key);
  const found = parseHead(type, bytes) ? (await readAsJson(key, COPIED_CHARS_MAX)).join("") : text(bytes);
  if (found === null) tell("This value is binary. Download it instead.", true);
  else await copy(found, "Value");
}

const copySnippet = (language, key, snippets) => copy(snippets[language]({ server: api.SERVER, key, needsToken: access.value.token_required }), "Code");

async function download(key) {
  const { bytes, type } = await readStored(key);
  const name = key.split("/").findLast(Boolean) ?? "value";
  if (!parseHead(type, bytes)) return saveFile(new Blob([bytes]), name);
  tell("Reading the elements…");
  saveFile(new Blob(await readAsJson(key, DOWNLOADED_CHARS_MAX)), `${name}.json`);
  return tell(null);
}

const stale = (error) => {
  if (error.status !== 412) throw error;
  throw new Error("Another client has just changed this value. Review it and try again.");
};

/** Puts a file in the place of the value; its time to live stays. */
export async function replace(key, about, file) {
  rejectCollection(about?.content_type, WHY_NO_FILE);
  if (!file || !(await ask({ title: `Replace this value with ${file.name}?`, text: `${key} will be set to the contents of the file (${size(file.size)}).`, ok: "Replace" }))) return;
  const options = { type: await typeOfFile(file, about?.content_type), revision: about?.revision ?? 0, ttl: about && "keep" };
  announce([{ type: "put", ...await api.write(key, file, options).catch(stale) }]);
  tell("Replaced.");
}

async function changeType(key, about) {
  rejectCollection(about.content_type, WHY_NO_TYPE);
  const field = { label: "Media type", value: about.content_type ?? "", known: TYPES };
  const type = await ask({ title: "Change the media type", text: "The value itself does not change.", field, ok: "Set" });
  if (type === null) return;
  const { bytes, revision, type: current } = await readStored(key);
  rejectCollection(current, WHY_NO_TYPE);
  const options = { type: type.trim(), revision, ttl: "keep" };
  announce([{ type: "put", ...await api.write(key, bytes, options).catch(stale) }]);
}

/** Stores the value under another name, and removes the old one in the same step unless it is to stay. */
async function rename(key, { collection, fields }, { keepsOld, taken }) {
  rejectPaged(fields ? PAGED_HASH : collection, keepsOld);
  const field = { label: "New name", value: escapeName(taken ?? key), wrong: taken && `The key ${JSON.stringify(taken)} already exists.`, maxLength: ESCAPED_NAME_CHARS_MAX };
  const typed = await ask({ title: keepsOld ? "Duplicate this key" : "Rename this key", field, ok: keepsOld ? "Duplicate" : "Rename" });
  if (typed === null || typed === escapeName(key)) return;
  const name = unescapeName(typed);
  if (name === key) return;
  const about = await api.head(key);
  const { bytes, revision, type } = await readStored(key);
  // The key may have changed while the dialog was open.
  rejectPaged(parseHead(type, bytes), keepsOld);
  if (type === "application/json" && await pagedFieldArrays(key, text(bytes))) rejectPaged(PAGED_HASH, keepsOld);
  if (!about || (keepsOld ? kindOf(type) !== kindOf(about.content_type) : revision !== about.revision)) stale({ status: 412 });
  const made = { key: name, value: base64(bytes), encoding: "base64", content_type: about.content_type, expires_at: about.expires_at, if_none_match: "*" };
  const items = [made, !keepsOld && { key, delete: true, if_match: revision }].filter(Boolean);
  try {
    await api.batch(items.map((item) => JSON.stringify(item)));
  } catch (error) {
    if (error.status !== 412 || !(await api.head(name))) stale(error);
    await rename(key, {}, { keepsOld, taken: name });
    return;
  }
  // The key is renamed even if this read fails.
  const renamed = await api.head(name).catch(() => null);
  announce([renamed && { type: "put", ...renamed }, !keepsOld && { type: "delete", key, revision: Infinity }].filter(Boolean));
  if (place.value.key === key) go({ key: name });
}

async function remove(key, { about, collection }) {
  if (await deleteKey(key, about.revision, collection).catch(stale) && place.value.key === key) go({ key: null });
}

export function KeyActions({ name, entry, change }) {
  const canWrite = may("write", name);
  const about = entry?.about;
  const doing = (action) => () => attempt(action);
  const changing = (action) => doing(() => change(action));
  const replaceByFile = async () => {
    rejectCollection(about.content_type, WHY_NO_FILE);
    const [file] = await choose();
    if (file) await change(() => replace(name, about, file));
  };
  if (!about) return null;
  const snippets = entry.collection ? COLLECTION_SNIPPETS : SNIPPETS;
  return html`
    <button type="button" class="icon" id="copy-value" aria-label="Copy the value" title="Copy the value" onClick=${doing(() => copyValue(name))}>
      <${Icon} name="copy" />
    </button>
    <button type="button" class="icon" aria-label="Download" title="Download" onClick=${doing(() => download(name))}><${Icon} name="download" /></button>
    <${Menu} id="key-menu" label="More" items=${[
      { name: "Copy the key", id: "copy-key", action: doing(() => copy(name, "Key")) },
      { name: "Copy a link", id: "copy-link", action: doing(() => copy(urlOf(name, (folder) => may("read", folder)), "Link")) },
      ...Object.keys(snippets).map((language) => (
        { name: `Copy as ${language}`, id: `copy-${language.toLowerCase()}`, action: doing(() => copySnippet(language, name, snippets)) })),
      has("write") && { name: "Duplicate…", id: "duplicate", beginsGroup: true, action: changing(() => rename(name, entry, { keepsOld: true })) },
      ...canWrite ? [
        { name: "Replace with a file…", id: "replace", action: doing(replaceByFile) },
        { name: "Change the type…", id: "change-type", action: changing(() => changeType(name, about)) },
        { name: "Rename…", id: "rename", action: changing(() => rename(name, entry, { keepsOld: false })) },
        { name: "Delete…", id: "delete", danger: true, beginsGroup: true, action: changing(() => remove(name, entry)) },
      ] : [],
    ]} />`;
}
