// What can be done with a key as a whole: copy, copy as code, download, replace by a file, rename, delete.

import { access, has, may } from "./access.js";
import * as api from "./api.js";
import { base64, saveFile, text } from "./bytes.js";
import { copy } from "./clipboard.js";
import { deleteKey } from "./deletion.js";
import { ask, attempt, tell } from "./dialogs.js";
import { choose } from "./drop.js";
import { announce } from "./feed.js";
import { Icon } from "./icons.js";
import { Menu } from "./menu.js";
import { go, urlOf } from "./place.js";
import { SNIPPETS } from "./snippets.js";
import { size, timeLeft } from "./words.js";
import { html } from "./preact.js";

const TYPES = ["application/json", "text/plain", "text/html", "text/markdown", "application/octet-stream"];

async function copyValue(key) {
  const found = text((await api.read(key)).bytes);
  if (found === null) tell("This value is binary. Download it instead.", true);
  else await copy(found, "Value");
}

const copySnippet = (language, key) => copy(SNIPPETS[language]({ server: api.SERVER, key, needsToken: access.value.token_required }), "Code");

const download = async (key) => saveFile(new Blob([(await api.read(key)).bytes]), key.split("/").findLast(Boolean) ?? "value");

const stale = (error) => {
  if (error.status !== 412) throw error;
  throw new Error("Another client has just changed this value. Review it and try again.");
};

/** Puts a file in the place of the value; its time to live stays. */
export async function replace(key, about, file) {
  if (!file || !(await ask({ title: `Replace this value with ${file.name}?`, text: `${key} will be set to the contents of the file (${size(file.size)}).`, ok: "Replace" }))) return;
  const options = { type: file.type || about?.content_type, revision: about?.revision ?? 0, ttl: about && "keep" };
  announce([{ type: "put", ...await api.write(key, file, options).catch(stale) }]);
  tell("Replaced.");
}

async function changeType(key, about) {
  const field = { label: "Media type", value: about.content_type ?? "", known: TYPES };
  const type = await ask({ title: "Change the media type", text: "The value itself does not change.", field, ok: "Set" });
  if (type === null) return;
  const { bytes, revision } = await api.read(key);
  const options = { type: type.trim(), revision, ttl: "keep" };
  announce([{ type: "put", ...await api.write(key, bytes, options).catch(stale) }]);
}

/** Stores the value under another name, and removes the old one in the same step unless it is to stay. */
async function rename(key, about, { keepsOld }) {
  const field = { label: "New name", value: key };
  const name = await ask({ title: keepsOld ? "Duplicate this key" : "Rename this key", field, ok: keepsOld ? "Duplicate" : "Rename" });
  if (name === null || name === key) return;
  const { bytes, revision } = await api.read(key);
  const ttl = about.expires_at && Math.max(1, Math.ceil(timeLeft(about.expires_at)));
  const made = { key: name, value: base64(bytes), encoding: "base64", content_type: about.content_type, ttl, if_none_match: "*" };
  const items = [made, !keepsOld && { key, delete: true, if_match: revision }].filter(Boolean);
  await api.batch(items.map((item) => JSON.stringify(item))).catch((error) => {
    if (error.status === 412) throw new Error(`The key ${JSON.stringify(name)} already exists, or the original key has just changed.`);
    throw error;
  });
  announce([{ type: "put", ...await api.head(name) }, !keepsOld && { type: "delete", key, revision: Infinity }].filter(Boolean));
  go({ key: name });
}

async function remove(key, about) {
  if (await deleteKey(key, about.revision).catch(stale)) go({ key: null });
}

export function KeyActions({ name, entry }) {
  const canWrite = may("write", name);
  const about = entry?.about;
  const doing = (action) => () => attempt(action);
  const replaceByFile = async () => replace(name, about, (await choose())[0]);
  if (!about) return null;
  return html`
    <button type="button" class="icon" id="copy-value" aria-label="Copy the value" title="Copy the value" onClick=${doing(() => copyValue(name))}>
      <${Icon} name="copy" />
    </button>
    <button type="button" class="icon" aria-label="Download" title="Download" onClick=${doing(() => download(name))}><${Icon} name="download" /></button>
    <${Menu} id="key-menu" label="More" items=${[
      { name: "Copy the key", id: "copy-key", action: doing(() => copy(name, "Key")) },
      { name: "Copy a link", id: "copy-link", action: doing(() => copy(urlOf(name, (folder) => may("read", folder)), "Link")) },
      ...Object.keys(SNIPPETS).map((language) => (
        { name: `Copy as ${language}`, id: `copy-${language.toLowerCase()}`, action: doing(() => copySnippet(language, name)) })),
      has("write") && { name: "Duplicate…", id: "duplicate", beginsGroup: true, action: doing(() => rename(name, about, { keepsOld: true })) },
      ...canWrite ? [
        { name: "Replace with a file…", id: "replace", action: doing(replaceByFile) },
        { name: "Change the type…", id: "change-type", action: doing(() => changeType(name, about)) },
        { name: "Rename…", id: "rename", action: doing(() => rename(name, about, { keepsOld: false })) },
        { name: "Delete…", id: "delete", danger: true, beginsGroup: true, action: doing(() => remove(name, about)) },
      ] : [],
    ]} />`;
}
