// The page of keys: search, path, list, and the value of the key that is chosen.

import { has, may, writableWithin } from "./access.js";
import * as api from "./api.js";
import { countAll, useCount } from "./counts.js";
import { deleteKeys, deleteRange } from "./deletion.js";
import { attempt } from "./dialogs.js";
import { begin, follow, isLive, news, reloadAll } from "./feed.js";
import { Icon } from "./icons.js";
import { List } from "./list.js";
import { ListModel } from "./list-model.js";
import { Menu } from "./menu.js";
import { NewKey } from "./new-key.js";
import { go, link, ORDERS } from "./place.js";
import { DatabaseSelect } from "./redis/database-select.js";
import { databaseOf, prefixOf } from "./redis/databases.js";
import { ESCAPED_NAME_CHARS_MAX, escapeName, withBytes } from "./redis/escapes.js";
import { MIXED } from "./redis/mixed-separators.js";
import { useSeparator } from "./redis/separator.js";
import { useShared } from "./shared.js";
import { chooseFiles, chooseImport, storeFiles } from "./transfer/files.js";
import { Value } from "./value.js";
import { counted, keyCount, visible } from "./words.js";
import { html, useEffect, useMemo, useRef, useState } from "./preact.js";

const TYPING_MS = 200;
const NO_FEED = "This deployment has no change feed, so the list does not update automatically.";

/** The writers of files are loaded when they are needed. */
const exporting = () => import("./transfer/export-dialog.js");

/** The model of a place, read again where anything may have changed. */
function useModel({ prefix, isDatabaseZero, delimiter, search, order }, rights) {
  const [, draw] = useState(0);
  const [generation, renew] = useState(0);
  const model = useMemo(
    () => new ListModel({ prefix, isDatabaseZero, delimiter, search, order }, () => draw((times) => times + 1)),
    [prefix, isDatabaseZero, delimiter, search, order, rights, generation],
  );
  useEffect(() => {
    // The list stays in its loading state until the delimiter is known.
    if (delimiter === null) return undefined;
    const stop = new AbortController();
    const unfollow = news.follow((changes) => {
      if (changes === null) renew((times) => times + 1);
      else model.apply(changes);
    });
    // The place in the feed comes before what is read: nothing is missed in between.
    if (!model.roots) begin(prefix).catch(() => {}).then(() => {
      if (stop.signal.aborted) return;
      model.more();
      follow(prefix, stop.signal);
    });
    return () => {
      unfollow();
      stop.abort();
      model.stop();
    };
  }, [model]);
  return model;
}

/** Keys that are marked in the list. */
function useSelection(model) {
  const [chosen, choose] = useState(new Set());
  const last = useRef(null);
  useEffect(() => choose(new Set()), [model.prefix, model.isDatabaseZero, model.search]);
  const select = (key, isRange) => {
    const keys = model.entries.map((entry) => entry.key);
    const [from, to] = [keys.indexOf(isRange ? last.current : key), keys.indexOf(key)].sort((one, other) => one - other);
    const next = new Set(chosen);
    if (isRange && from >= 0) keys.slice(from, to + 1).forEach((one) => next.add(one));
    else if (!next.delete(key)) next.add(key);
    last.current = key;
    choose(next);
  };
  return { chosen, select, has: (key) => chosen.has(key), clear: () => choose(new Set()) };
}

/** Until all keys of the folder are read, the first line may not be the newest. */
function SortProgress({ model }) {
  if (model.order !== "newest" || !model.next) return null;
  const read = model.search ? `${counted(model.examined, "match", "matches")} found` : `${counted(model.examined, "key")} read`;
  return html`<p class="notice" id="sorting" role="status">The newest of ${read} so far.${" "}
    ${model.isLoading ? "Scanning…" : html`<button type="button" class="plain" onClick=${() => model.more()}>Scan more</button>`}</p>`;
}

/** How far a search has looked, or how many keys the folder has. */
function Total({ place, model, count }) {
  if (!place.search) {
    return html`<span class="quiet" id="total">${keyCount(count)}
      ${count?.state === "stopped" && html` <button type="button" class="plain" onClick=${() => countAll(place.prefix, place.isDatabaseZero)}>Count all</button>`}</span>`;
  }
  const { entries, folders, next, isLoading } = model;
  const matches = model.isTrimmed ? model.examined : entries.length;
  const found = `${(matches + folders.length).toLocaleString("en")} found`;
  const reached = next && html` up to <code>${withBytes(Array.from(next.slice(place.prefix.length)).slice(0, 24).join(""))}</code>`;
  return html`<span class="quiet" id="total" role="status">${found}${next === null ? ", all keys searched" : reached}${isLoading && "…"}</span>`;
}

function Search({ search, disabled }) {
  const field = useRef();
  const timer = useRef();
  useEffect(() => { if (document.activeElement !== field.current) field.current.value = search; }, [search]);
  const type = () => {
    clearTimeout(timer.current);
    // Each letter is no step to go back to.
    timer.current = setTimeout(() => go({ search: field.current.value }, { replace: Boolean(search) }), TYPING_MS);
  };
  return html`<form role="search" class="search" onSubmit=${(event) => event.preventDefault()}>
    <${Icon} name="search" />
    <input id="search" ref=${field} type="search" aria-label="Search for keys" placeholder="Search keys" title="Part of a name, or a pattern such as user:*"
      onInput=${type} maxlength=${ESCAPED_NAME_CHARS_MAX} autocomplete="off" spellcheck=${false} disabled=${disabled} />
    <kbd aria-hidden="true">/</kbd>
  </form>`;
}

function Path({ prefix, delimiter }) {
  const root = prefixOf(databaseOf(prefix));
  const folder = prefix.slice(root.length);
  // Each part is followed by its separator.
  const pieces = delimiter === MIXED ? folder.split(/([/:])/u) : delimiter ? folder.split(delimiter).flatMap((part) => [delimiter, part]).slice(1) : [folder];
  const crumbs = pieces.map((part, at) => {
    const isLast = at === pieces.length - 1;
    if (at % 2 || (isLast && !part)) return null;
    const to = root + pieces.slice(0, at + 2).join("");
    return html`<a href=${link({ prefix: to })}>${visible(part || pieces[at + 1])}${isLast && "…"}</a>`;
  });
  return html`<nav id="path" aria-label="Folder"><a href=${link({ prefix: root })}>All keys</a>${crumbs}</nav>`;
}

function Selected({ selection }) {
  const keys = [...selection.chosen];
  const canWrite = keys.every((key) => may("write", key));
  const remove = async () => { if (await deleteKeys(keys)) selection.clear(); };
  return html`<div class="selected" id="selected">
    <strong>${counted(keys.length, "key")} selected</strong>
    <button type="button" id="export-selected" onClick=${() => attempt(() => exporting().then(({ exportKeys }) => exportKeys(keys)))}>Export…</button>
    ${canWrite && html`<button type="button" id="delete-selected" class="danger" onClick=${() => attempt(remove)}>Delete…</button>`}
    <button type="button" class="plain" onClick=${selection.clear}>Clear</button>
  </div>`;
}

function Tools({ place, model }) {
  const { start } = model;
  const canWrite = may("write", place.prefix);
  const those = start !== place.prefix ? `keys that start with “${escapeName(start)}”`
    : !start ? "all keys" : start === prefixOf(databaseOf(start)) ? "this database" : "this folder";
  return html`<div class="tools">
    <${Search} search=${place.search} disabled=${Boolean(model.roots)} />
    <select id="delimiter" aria-label="Folder separator" title="The character that groups keys into folders" value=${place.delimiter ?? "/"}
        onChange=${(event) => go({ delimiter: event.target.value })}>
      <option value="/">Group by slash</option><option value=":">Group by colon</option><option value=${MIXED}>Group by both</option>
      <option value="">No grouping</option>
    </select>
    <select id="order" aria-label="Order" title="Order" value=${place.order} onChange=${(event) => go({ order: event.target.value }, { replace: true })}>
      ${Object.entries(ORDERS).map(([order, name]) => html`<option value=${order}>${name}</option>`)}
    </select>
    ${writableWithin(place.prefix) !== null && html`<a class="button filled" id="new" href=${link({ view: "new", key: null })} aria-label="New key">
      <${Icon} name="add" /><span>New key</span>
    </a>`}
    <${Menu} id="list-menu" label="Upload, import, export, delete" items=${[
      canWrite && { name: "Upload files…", id: "upload", action: () => attempt(() => chooseFiles(place.prefix)) },
      has("write") && { name: "Import entries…", id: "import", action: () => attempt(() => chooseImport(writableWithin(place.prefix) ?? "")) },
      model.isRange && { name: `Export ${those}…`, id: "export", action: () => attempt(() => exporting().then(({ exportRange }) => exportRange(start))) },
      may("write", start) && model.isRange && { name: `Delete ${those}…`, id: "delete-range", danger: true, action: () => attempt(() => deleteRange(start)) },
    ]} />
  </div>`;
}

function Nothing({ prefix, needsToken }) {
  const start = writableWithin(prefix);
  const canWrite = start !== null;
  const path = `${start}hello`.split("/").map((part) => encodeURIComponent(part).replaceAll("'", "%27")).join("/");
  const token = needsToken ? '-H "Authorization: Bearer $KVSTORE_TOKEN" ' : "";
  return html`<div class="welcome">
    <h2>No keys here yet</h2>
    <p>${canWrite
      ? html`Create one with <a href=${link({ view: "new" })}>New key</a>, drop a file here, or write one from a terminal:`
      : "Keys appear here when a client stores them."}</p>
    ${canWrite && html`<pre tabindex="0">curl -X PUT '${api.SERVER}/kv-store/v1/kv/${path}/' ${token}\\
  -H 'Content-Type: application/json' -d '{"value": "world"}'</pre>`}
  </div>`;
}

export function Keys({ place: requested, rights }) {
  const place = { ...requested, delimiter: useSeparator(requested) };
  const model = useModel(place, rights);
  const whole = useCount(model.roots ? null : place.prefix, place.isDatabaseZero);
  const selection = useSelection(model);
  const hasFeed = useShared(isLive);
  const isEmpty = !model.isLoading && !model.error && !model.roots && !place.search && !model.folders.length && !model.entries.length;
  const store = may("write", place.prefix) && ((...files) => attempt(() => storeFiles(files, place.prefix)));
  const isOpen = place.key !== null || place.view === "new";
  return html`<main class=${`browser ${isOpen ? "reads" : ""}`}>
    <section class="keys" aria-label="Keys">
      <${Tools} place=${place} model=${model} />
      <div class="where">${selection.chosen.size ? html`<${Selected} selection=${selection} />` : html`
        <${DatabaseSelect} ...${place} rights=${rights} />
        <${Path} ...${place} />
        <${Total} place=${place} model=${model} count=${whole} />
        ${!hasFeed && html`<button type="button" id="reload" title=${NO_FEED} onClick=${reloadAll}><${Icon} name="reload" />Reload</button>`}
      `}</div>
      <${SortProgress} model=${model} />
      <${List} model=${model} current=${place.key} selection=${selection} store=${store} whole=${whole} />
      ${!isEmpty && html`<p id="size-note">A key's size excludes its name. A folder's size includes key names.</p>`}
      ${isEmpty && html`<${Nothing} prefix=${place.prefix} needsToken=${rights.token_required} />`}
    </section>
    ${place.key !== null && html`<${Value} key=${place.key} name=${place.key} isInFeed=${hasFeed && !model.roots && place.key.startsWith(place.prefix)} />`}
    ${place.view === "new" && html`<${NewKey} prefix=${writableWithin(place.prefix) ?? place.prefix} />`}
  </main>`;
}
