// Export: the choice of a form, and the download.

import { saveFile } from "../bytes.js";
import { whyPaged } from "../collections/heads.js";
import { open, tell } from "../dialogs.js";
import { compare } from "../list-model.js";
import { withProgress } from "../progress.js";
import { escapeName } from "../redis/escapes.js";
import { counted, size } from "../words.js";
import { html, useState } from "../preact.js";
import { asLines, asTable } from "./export.js";
import { readSnapshot } from "./snapshot.js";

/** What the page holds of an export. */
const CHARS_MAX = 512 << 20;
/** How many parts of a snapshot are read between two updates of the progress. */
const REPORTED_PARTS = 1000;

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

/** Returns the entry in a part of a snapshot, and throws if a table would lose some of that part. */
function entryForTable({ entry, code }) {
  if (code !== undefined) throw new Error("CSV can't hold the store's libraries of Redis functions. Export a folder, or export as NDJSON. kvstore export --format csv writes all keys without them.");
  const { key, head, redisName } = entry;
  if (head?.isPaged) throw new Error(`CSV can't hold the collection ${JSON.stringify(key)}, because it ${whyPaged(head)}. Export as NDJSON.`);
  if (redisName !== null) throw new Error(`CSV can't hold the long Redis name of the key ${JSON.stringify(key)}. Export as NDJSON. kvstore export --format csv writes the shortened name.`);
  return entry;
}

/** Returns the file with its name and its number of entries. `keys` may select some keys of the range. */
async function makeFile({ range, keys }, choice, report) {
  const { form, delimiter } = choice;
  const lines = [];
  const entries = [];
  let [parts, count, chars] = [0, 0, 0];
  for await (const part of readSnapshot(range)) {
    parts += 1;
    if (part.page || parts % REPORTED_PARTS === 1) report(`${counted(count, "entry", "entries")} read (${size(chars)})`);
    if (keys && !keys.has((part.entry ?? part.page)?.key)) continue;

    if (!part.page) count += 1;
    // A table needs all entries before its first line, but has about the size of their JSON.
    if (form !== "lines") entries.push(entryForTable(part));
    for (const line of asLines(part, choice)) {
      chars += line.length;
      if (form === "lines") lines.push(line);
    }
    if (chars > CHARS_MAX) throw new Error("These entries are too large to export from the browser. Use kvstore export.");
  }

  if (form === "lines") return { file: new Blob(lines, { type: "application/x-ndjson" }), name: "kvstore.ndjson", count };
  // Without a byte order mark Excel takes a table for one in the encoding of Windows.
  const rows = asTable(entries, { columns: form === "columns", delimiter, bom: form === "columns" || undefined });
  return { file: new Blob(rows, { type: "text/csv" }), name: delimiter === "\t" ? "kvstore.tsv" : "kvstore.csv", count };
}

async function exportEntries(title, selection) {
  const choice = await open(Choice, { title });
  if (!choice) return;

  const { file, name, count } = await withProgress("Export", (report) => makeFile(selection, choice, report));
  saveFile(file, name);
  const missing = selection.keys?.size > count ? ` ${counted(selection.keys.size - count, "selected key")} no longer existed.` : "";
  tell(`${counted(count, "entry", "entries")} exported.${missing}`);
}

export const exportRange = (prefix) => exportEntries(prefix ? `Export the keys that start with “${escapeName(prefix)}”` : "Export all keys", { range: { prefix } });

/** Reads the range from the first key to the last, because only a range has a snapshot. */
export function exportKeys(keys) {
  const sorted = keys.toSorted(compare);
  return exportEntries(`Export ${counted(keys.length, "key")}`, { range: { start: sorted[0], end: sorted.at(-1) }, keys: new Set(keys) });
}
