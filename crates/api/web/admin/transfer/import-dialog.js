// Import: the choices that a file needs, a look at its first entries, and the batches that store them. Nothing is sent before the whole
// file has been read without a fault.

import * as api from "../api.js";
import { batches, itemOf } from "../batches.js";
import { importLines, storeAtomically } from "../collections/append-lines.js";
import { open, tell } from "../dialogs.js";
import { reloadAll } from "../feed.js";
import { members } from "../json.js";
import { place } from "../place.js";
import { withProgress } from "../progress.js";
import { databaseOf, prefixOf } from "../redis/databases.js";
import { escapeJson } from "../redis/escapes.js";
import { counted, partOf, size, visible } from "../words.js";
import { html, useEffect, useMemo, useState } from "../preact.js";
import { cacheWarnings, destinationFault, readCachePrefixes } from "./destination.js";
import { decode, examine, read } from "./import.js";
import { storeLibraries } from "./libraries.js";

/** The page holds the whole file. */
const FILE_BYTES_MAX = 128 << 20;
const TYPING_MS = 200;
const SHOWN_ENTRIES = 3;
const SHOWN_CHARS = 200;
const SHOWN_WARNINGS = 10;

const entries = (count) => counted(count, "entry", "entries");

/** `{all, libraries, warnings}`, or `{fault}`. */
function outcome(text, examined, options, { database, cachePrefixes }) {
  try {
    const { all, libraries, warnings } = read(text, examined, options);
    const misplaced = all.find((item) => destinationFault(item, database));
    if (misplaced) throw new Error(destinationFault(misplaced, database));
    if (!all.length && !libraries.length) return { fault: ["The file has no entries to store.", ...warnings].join(" ") };

    const code = libraries.length ? [`The file has ${counted(libraries.length, "library", "libraries")} of Redis functions. Libraries with the same names are replaced.`] : [];
    return { all, libraries, warnings: [...code, ...cacheWarnings(all, cachePrefixes), ...warnings] };
  } catch (error) {
    return { fault: escapeJson(error.message).replace(/(?<!\.)$/u, ".") };
  }
}

/** Returns whether some keys of a file already have the prefix of a database, as those of an export do. */
function namesDatabases(text, examined, options) {
  try {
    return read(text, examined, options).all.some(({ key }) => databaseOf(key));
  } catch {
    // The dialog shows the fault.
    return false;
  }
}

/** The options that a file begins with. The first column of a table is its key; of JSON nothing is guessed.
 * Rows go into the open folder, and entries with their own keys into the open database. */
function defaults(text, examined, { folder, database }) {
  const { isTable, form, keys } = examined;
  const key = isTable && form === "rows" ? keys.find((name) => name.toLowerCase() === "key") ?? keys[0] : undefined;
  const options = { key, prefix: "", numbers: [], isMap: false };
  if (form === "rows" && key?.toLowerCase() !== "key") return { ...options, prefix: folder };
  return database && !namesDatabases(text, examined, options) ? { ...options, prefix: prefixOf(database) } : options;
}

const Select = ({ id, label, value, choices, choose }) => html`<div>
  <label for=${id}>${label}</label>
  <select id=${id} value=${value ?? ""} onChange=${(event) => choose(event.target.value || undefined)}>
    ${choices.map(([each, name]) => html`<option value=${each}>${name}</option>`)}
  </select>
</div>`;

function KeyChoice({ examined: { isTable, form, keys, mayBeMap }, options, change, database }) {
  const own = form === "entries" ? [["", "key, with the value column as the value"]] : isTable ? [] : [["", "Choose…"]];
  const choices = [...own, ...(mayBeMap ? [["map", "Each field is an entry"]] : []), ...keys.map((key) => [`=${key}`, isTable && !own.length ? key : `${key}, with the row as a document`])];
  const choose = (choice) => change({ isMap: choice === "map", ...(choice === "map" && { prefix: prefixOf(database) }), key: choice?.startsWith("=") ? choice.slice(1) : undefined, numbers: [] });
  const value = options.isMap ? "map" : options.key === undefined ? "" : `=${options.key}`;
  return html`<${Select} id="import-key" label="Key" value=${value} choices=${choices} choose=${choose} />`;
}

function Numbers({ names, options: { key, keyField, numbers }, change }) {
  const toggle = (name) => change({ numbers: numbers.includes(name) ? numbers.filter((other) => other !== name) : [...numbers, name] });
  return html`<fieldset class="numbers"><legend>Numeric columns <span class="quiet">(other cells stay strings)</span></legend>
    ${names.filter((name) => name !== key || keyField === "keep").map((name) => html`
      <label><input type="checkbox" name="numbers" value=${name} checked=${numbers.includes(name)} onChange=${() => toggle(name)} /> ${name}</label>`)}
  </fieldset>`;
}

function Options({ examined, options, change, changeDelimiter, database }) {
  const { isTable, form, keys } = examined;
  const keyFields = [["keep", "Keep it in the document"], ["drop", "Leave it out"]];
  const delimiters = [["", "Automatic"], [",", "Comma"], [";", "Semicolon"], ["\t", "Tab"], ["|", "Bar"]];
  const decimals = [["", "Automatic"], [".", "Point, 1.5"], [",", "Comma, 1,5"]];
  return html`<div class="columns">
      ${(form === "rows" || form === "entries") && html`<${KeyChoice} examined=${examined} options=${options} change=${change} database=${database} />`}
      <div>
        <label for="import-prefix">Key prefix</label>
        <input id="import-prefix" class="code" value=${options.prefix} onInput=${(event) => change({ prefix: event.target.value })} maxlength="254"
          spellcheck=${false} autocomplete="off" />
      </div>
      ${options.key !== undefined && html`
        <${Select} id="import-key-field" label="Key field" value=${options.keyField ?? (isTable ? "drop" : "keep")} choices=${keyFields} choose=${(keyField) => change({ keyField })} />`}
      ${isTable && html`
        <${Select} id="import-delimiter" label="Separator" value=${options.delimiter} choices=${delimiters} choose=${changeDelimiter} />
        <${Select} id="import-decimal" label="Decimal separator" value=${options.decimal} choices=${decimals} choose=${(decimal) => change({ decimal })} />`}
    </div>
    ${isTable && options.key !== undefined && html`<${Numbers} names=${keys} options=${options} change=${change} />`}`;
}

const Sample = ({ all, warnings }) => html`
  <dl class="sample" id="import-sample">${all.slice(0, SHOWN_ENTRIES).map(({ key, json, appends }) => html`
    <dt>${visible(key)}</dt><dd>${escapeJson(json ? members(json).get("value") : members(appends[0].json).get("elements")).slice(0, SHOWN_CHARS)}</dd>`)}</dl>
  ${warnings.slice(0, SHOWN_WARNINGS).map((warning) => html`<p class="warning">${escapeJson(warning)}</p>`)}
  ${warnings.length > SHOWN_WARNINGS && html`<p class="warning">And ${warnings.length - SHOWN_WARNINGS} more warnings.</p>`}
  <p class="quiet">${all.length > SHOWN_ENTRIES && `And ${(all.length - SHOWN_ENTRIES).toLocaleString("en")} more. `}Existing keys are overwritten.</p>`;

function Import({ name, text, first, destination, close }) {
  const [{ examined, options }, set] = useState(() => ({ examined: first, options: defaults(text, first, destination) }));
  // A large file is read again only once typing pauses.
  const [settled, settle] = useState({ examined, options });
  useEffect(() => {
    const timer = setTimeout(() => settle((before) => (before.options === options ? before : { examined, options })), TYPING_MS);
    return () => clearTimeout(timer);
  }, [options]);
  const found = useMemo(() => outcome(text, settled.examined, settled.options, destination), [settled]);
  const isReady = found.all && settled.options === options;
  const change = (changes) => set({ examined, options: { ...options, ...changes } });
  const changeDelimiter = (delimiter) => {
    const again = examine(text, name, { delimiter });
    set({ examined: again, options: { ...defaults(text, again, destination), delimiter, decimal: options.decimal } });
  };
  const submit = (event) => {
    event.preventDefault();
    if (isReady) close(found);
  };
  return html`<form id="import-form" onSubmit=${submit}>
    <h2 id="dialog-title">Import ${name}</h2>
    <${Options} examined=${examined} options=${options} change=${change} changeDelimiter=${changeDelimiter} database=${destination.database} />
    ${found.fault ? html`<p class="warning" id="import-fault" role="alert">${found.fault}</p>` : html`<${Sample} ...${found} />`}
    <div class="actions">
      <button type="button" value="cancel" onClick=${() => close(null)}>Cancel</button>
      <button class="filled" id="import-ok" disabled=${!isReady}>Import${found.all && ` ${entries(found.all.length + found.libraries.length)}`}</button>
    </div>
  </form>`;
}

/** Sends one batch, all or nothing. */
const storeBatch = (part) => api.batch(part.map(itemOf)).catch((error) => {
  // The server counts from the first item of this batch.
  error.message = error.message.replace(/\/items\/(\d+)/gu, (_, index) => part[index]?.place);
  throw error;
});

/** Returns the steps of an import, each with the `count` of the entries that it completes. `send` may report the share that it has sent. */
function stepsOf({ all, libraries }) {
  const sendLibraries = () => storeLibraries(libraries).catch((error) => {
    error.message = `The function libraries can't be stored: ${error.message} To import the keys without them, use kvstore import.`;
    throw error;
  });
  const complete = (items) => items.filter(({ appends }) => !appends).length;
  return [
    // The libraries come first, so that nothing is stored if the server rejects them.
    ...(libraries.length ? [{ count: libraries.length, send: sendLibraries }] : []),
    ...Array.from(batches(all.filter(({ json, hash }) => json && !hash)), (part) => ({ count: complete(part), send: () => storeBatch(part) })),
    ...all.filter(({ hash }) => hash).map((item) => ({ count: complete([item]), send: (report) => storeAtomically(item.key, item.hash, report) })),
    ...all.filter(({ appends }) => appends).map(({ key, appends }) => ({ count: 1, send: (report) => importLines(key, appends, report) })),
  ];
}

/** Stores what was read, and returns the number of entries. */
async function store(found, report) {
  const total = found.all.length + found.libraries.length;
  let done = 0;
  const show = (share) => report(partOf(done, `${entries(total)} stored`, share));
  for (const { count, send } of stepsOf(found)) {
    show();
    try {
      await send(show);
    } catch (error) {
      const isCertain = error instanceof api.Refused;
      const stored = done ? `${partOf(done, entries(total))} ${done === 1 ? "is" : "are"} stored` : isCertain ? "Nothing is stored" : "Some entries may be stored";
      throw new Error(`${error.message} ${stored}.${error instanceof api.OutcomeUnknown ? " Importing again is safe." : ""}`, { cause: error });
    }
    done += count;
  }
  return total;
}

/** Imports a file into the open database; rows get keys in this folder unless the user says otherwise. */
export async function importFile(file, folder) {
  if (file.size > FILE_BYTES_MAX) throw new Error(`The browser can import files of up to ${size(FILE_BYTES_MAX)}. Use kvstore import for larger files.`);
  const { prefix, isDatabaseZero } = place.value;
  const database = databaseOf(prefix) || (isDatabaseZero ? 0 : null);
  const text = decode(new Uint8Array(await file.arrayBuffer()));
  const first = examine(text, file.name);
  const destination = { folder, database, cachePrefixes: await readCachePrefixes() };

  const found = await open(Import, { name: file.name, text, first, destination, width: "medium" });
  if (!found) return;
  const total = await withProgress("Import", (report) => store(found, report)).finally(reloadAll);
  tell(`${entries(total)} stored.`);
}
