// Import: the choices that a file needs, a look at its first entries, and the batches that store them. Nothing is sent before the whole
// file has been read without a fault.

import { may } from "../access.js";
import * as api from "../api.js";
import { batches, itemOf } from "../batches.js";
import { importLines } from "../collections/append-lines.js";
import { open, tell } from "../dialogs.js";
import { reloadAll } from "../feed.js";
import { members } from "../json.js";
import { escapeJson } from "../redis/escapes.js";
import { counted, size, visible } from "../words.js";
import { html, useEffect, useMemo, useState } from "../preact.js";
import { decode, examine, read } from "./import.js";

/** The page holds the whole file. */
const FILE_BYTES_MAX = 128 << 20;
const TYPING_MS = 200;
const SHOWN_ENTRIES = 3;
const SHOWN_CHARS = 200;
const SHOWN_WARNINGS = 10;

const entries = (count) => counted(count, "entry", "entries");

/** `{all, warnings}`, or `{fault}`. */
function outcome(text, examined, options) {
  try {
    const found = read(text, examined, options);
    const denied = found.all.find(({ key }) => !may("write", key));
    if (denied) return { fault: `${denied.place}: the token has no permission to write the key ${JSON.stringify(denied.key)}.` };
    return found.all.length ? found : { fault: ["The file has no entries to store.", ...found.warnings].join(" ") };
  } catch (error) {
    return { fault: escapeJson(error.message).replace(/(?<!\.)$/u, ".") };
  }
}

/** The options that a file begins with. The first column of a table is its key; of JSON nothing is guessed. */
function defaults({ isTable, form, keys }, folder) {
  const key = isTable && form === "rows" ? keys.find((name) => name.toLowerCase() === "key") ?? keys[0] : undefined;
  return { key, prefix: form === "rows" && key?.toLowerCase() !== "key" ? folder : "", numbers: [], isMap: false };
}

const Select = ({ id, label, value, choices, choose }) => html`<div>
  <label for=${id}>${label}</label>
  <select id=${id} value=${value ?? ""} onChange=${(event) => choose(event.target.value || undefined)}>
    ${choices.map(([each, name]) => html`<option value=${each}>${name}</option>`)}
  </select>
</div>`;

function KeyChoice({ examined: { isTable, form, keys, mayBeMap }, options, change }) {
  const own = form === "entries" ? [["", "key, with the value column as the value"]] : isTable ? [] : [["", "Choose…"]];
  const choices = [...own, ...(mayBeMap ? [["map", "Each field is an entry"]] : []), ...keys.map((key) => [`=${key}`, isTable && !own.length ? key : `${key}, with the row as a document`])];
  const choose = (choice) => change({ isMap: choice === "map", ...(choice === "map" && { prefix: "" }), key: choice?.startsWith("=") ? choice.slice(1) : undefined, numbers: [] });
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

function Options({ examined, options, change, changeDelimiter }) {
  const { isTable, form, keys } = examined;
  const keyFields = [["keep", "Keep it in the document"], ["drop", "Leave it out"]];
  const delimiters = [["", "Automatic"], [",", "Comma"], [";", "Semicolon"], ["\t", "Tab"], ["|", "Bar"]];
  const decimals = [["", "Automatic"], [".", "Point, 1.5"], [",", "Comma, 1,5"]];
  return html`<div class="columns">
      ${(form === "rows" || form === "entries") && html`<${KeyChoice} examined=${examined} options=${options} change=${change} />`}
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

function Import({ name, text, first, folder, close }) {
  const [{ examined, options }, set] = useState(() => ({ examined: first, options: defaults(first, folder) }));
  // A large file is read again only once typing pauses.
  const [settled, settle] = useState({ examined, options });
  useEffect(() => {
    const timer = setTimeout(() => settle((before) => (before.options === options ? before : { examined, options })), TYPING_MS);
    return () => clearTimeout(timer);
  }, [options]);
  const found = useMemo(() => outcome(text, settled.examined, settled.options), [settled]);
  const isReady = found.all && settled.options === options;
  const change = (changes) => set({ examined, options: { ...options, ...changes } });
  const changeDelimiter = (delimiter) => {
    const again = examine(text, name, { delimiter });
    set({ examined: again, options: { ...defaults(again, folder), delimiter, decimal: options.decimal } });
  };
  const submit = (event) => {
    event.preventDefault();
    if (isReady) close(found.all);
  };
  return html`<form id="import-form" onSubmit=${submit}>
    <h2 id="dialog-title">Import ${name}</h2>
    <${Options} examined=${examined} options=${options} change=${change} changeDelimiter=${changeDelimiter} />
    ${found.fault ? html`<p class="warning" id="import-fault" role="alert">${found.fault}</p>` : html`<${Sample} ...${found} />`}
    <div class="actions">
      <button type="button" value="cancel" onClick=${() => close(null)}>Cancel</button>
      <button class="filled" id="import-ok" disabled=${!isReady}>Import${found.all && ` ${entries(found.all.length)}`}</button>
    </div>
  </form>`;
}

/** Sends items in batches, all or nothing each. Collections in lines follow them. */
async function store(all) {
  let done = 0;
  for (const part of batches(all.filter(({ json }) => json))) {
    try {
      await api.batch(part.map(itemOf));
    } catch (error) {
      // The server counts from the first item of this batch.
      const said = error.message.replace(/\/items\/(\d+)/gu, (_, index) => part[index]?.place);
      const isCertain = error.status < 500;
      const stored = done ? `The first ${entries(done)} are stored` : isCertain ? "Nothing is stored" : "The first batch may be stored";
      throw new Error(`${said} ${stored}${isCertain ? "" : "; importing again is safe"}.`, { cause: error });
    }
    done += part.length;
    tell(`${done.toLocaleString("en")} of ${entries(all.length)} stored…`);
  }
  const collections = all.filter(({ appends }) => appends);
  for (const [index, { key, appends }] of collections.entries()) {
    tell(`Storing the collection ${JSON.stringify(key)}…`);
    await importLines(key, appends).catch((error) => {
      const stored = all.length - collections.length + index;
      throw new Error(`${error.message} ${stored ? `${counted(stored, "other entry is", "other entries are")} stored` : "Nothing else is stored"}.`, { cause: error });
    });
  }
}

/** Imports a file; rows get keys in this folder unless the user says otherwise. */
export async function importFile(file, folder) {
  if (file.size > FILE_BYTES_MAX) throw new Error(`The browser can import files of up to ${size(FILE_BYTES_MAX)}. Use kvstore import for larger files.`);
  const text = decode(new Uint8Array(await file.arrayBuffer()));
  const all = await open(Import, { name: file.name, text, first: examine(text, file.name), folder, width: "medium" });
  if (!all) return;
  await store(all).finally(reloadAll);
  tell(`${entries(all.length)} stored.`);
}
