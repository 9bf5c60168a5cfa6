// Export: the choice of a form, and the download.

import * as api from "../api.js";
import { saveFile } from "../bytes.js";
import { exportLines } from "../collections/append-lines.js";
import { whyPaged } from "../collections/heads.js";
import { open, tell } from "../dialogs.js";
import { escapeName } from "../redis/escapes.js";
import { parseEntry } from "../stored.js";
import { counted } from "../words.js";
import { html, useState } from "../preact.js";
import { findChangedKey } from "./export-changes.js";
import { asLines, asTable } from "./export.js";

/** What the page holds of an export. */
const CHARS_MAX = 512 << 20;

const FORMS = [
  ["lines", "NDJSON", "One JSON object per line. An exact copy for programs."],
  ["columns", "CSV with a column for each field", "For spreadsheets. Numbers stay numeric."],
  ["entries", "CSV with each value in one cell", "Uses the columns key and value."],
];

function Choice({ title, close }) {
  const [form, choose] = useState("lines");
  const submit = (event) => {
    event.preventDefault();
    const { delimiter, compact } = event.target.elements;
    close({ form, delimiter: delimiter?.value, isCompact: compact?.checked });
  };
  // Excel takes the separator from the system, which has a semicolon where it has a decimal comma.
  const usual = (0.5).toLocaleString().includes(",") ? ";" : ",";
  return html`<form id="export-form" onSubmit=${submit}>
    <h2 id="dialog-title">${title}</h2>
    <fieldset class="choices"><legend class="hidden">Form</legend>${FORMS.map(([value, name, text]) => html`<label>
      <input type="radio" name="form" value=${value} checked=${value === form} onChange=${() => choose(value)} />
      <span>${name}<span class="quiet">${text}</span></span>
    </label>`)}</fieldset>
    ${form === "lines"
      ? html`<fieldset><label><input type="checkbox" name="compact" /> Compact indented JSON instead of encoding it as base64</label></fieldset>`
      : html`<label for="export-delimiter">Delimiter and number format</label>
        <select id="export-delimiter" name="delimiter">
          ${[[",", "Comma, 1.5"], [";", "Semicolon, 1,5 (Excel in Europe)"], ["\t", "Tab, 1.5"]].map(([sign, name]) => html`
            <option value=${sign} defaultSelected=${sign === usual}>${name}</option>`)}
        </select>`}
    <div class="actions"><button type="button" onClick=${() => close(null)}>Cancel</button><button class="filled" id="export-ok">Export</button></div>
  </form>`;
}

async function exportEntries(title, read) {
  const choice = await open(Choice, { title });
  if (!choice) return;
  const [entries, paged] = [[], []];
  let chars = 0;
  for await (const json of read()) {
    chars += json.length;
    if (chars > CHARS_MAX) throw new Error("These entries are too large to export from the browser. Use kvstore export.");
    const entry = parseEntry(json);
    if (entry.head?.isPaged) {
      if (choice.form !== "lines") throw new Error(`CSV can't hold the collection ${JSON.stringify(entry.key)}, because it ${whyPaged(entry.head)}. Export as NDJSON.`);
      paged.push(entry);
    } else if (entries.push(entry) % 1000 === 0) tell(`${entries.length.toLocaleString("en")} read…`);
  }
  const collections = [];
  for (const entry of paged) {
    tell(`Reading the collection ${JSON.stringify(entry.key)}…`);
    const lines = await exportLines(entry, CHARS_MAX - chars);
    chars += lines.reduce((sum, line) => sum + line.length, 0);
    entry.lines = lines;
    if (lines.length) collections.push(lines);
  }
  const changedKey = await findChangedKey([...entries, ...paged], read());
  const { form, delimiter } = choice;
  if (form === "lines") saveFile(new Blob([...asLines(entries, choice), ...collections.flat()], { type: "application/x-ndjson" }), "kvstore.ndjson");
  else {
    // Without a byte order mark Excel takes a table for one in the encoding of Windows.
    const rows = asTable(entries, { columns: form === "columns", delimiter, bom: form === "columns" || undefined });
    saveFile(new Blob(rows, { type: "text/csv" }), delimiter === "\t" ? "kvstore.tsv" : "kvstore.csv");
  }
  if (changedKey !== null) {
    throw new Error(`The file was saved, but it may match no single moment, because the key ${JSON.stringify(changedKey)} changed during the export. Pause the programs that write there, or use a backup.`);
  }
  tell(`${counted(entries.length + collections.length, "entry", "entries")} exported.`);
}

export const exportRange = (prefix) => exportEntries(prefix ? `Export the keys that start with “${escapeName(prefix)}”` : "Export all keys", () => api.entriesBelow(prefix));
export const exportKeys = (keys) => exportEntries(`Export ${counted(keys.length, "key")}`, () => api.entriesOf(keys));
