// Files that are chosen or dropped: stored as values, or imported.

import * as api from "../api.js";
import { ask, tell } from "../dialogs.js";
import { choose, typeOfFile } from "../drop.js";
import { announce } from "../feed.js";
import { withProgress } from "../progress.js";
import { counted, partOf, size, some } from "../words.js";

const IMPORTABLE = [".ndjson", ".jsonl", ".json", ".csv", ".tsv", ".txt"];
const isImportable = (file) => IMPORTABLE.some((end) => file.name.toLowerCase().endsWith(end));

/** The readers of files are loaded when they are needed. */
const importFile = async (file, prefix) => (await import("./import-dialog.js")).importFile(file, prefix);

export async function chooseImport(prefix) {
  // Any file, so that a workbook gets the advice that helps.
  const [file] = await choose();
  if (file) await importFile(file, prefix);
}

/** Stores dropped files as values, each under its name; a file of entries can be imported instead. */
export async function storeFiles(files, prefix) {
  const [first] = files;
  const total = size(files.reduce((sum, file) => sum + file.size, 0));
  const choice = await ask({
    title: files.length === 1 ? `Store ${first.name}?` : `Store ${files.length} files?`,
    text: `${total}, under ${some(files.map((file) => prefix + file.name))}.`,
    choice: files.length === 1 && isImportable(first) && "Import its entries",
    ok: "Store",
  });
  if (choice === "choice") await importFile(first, prefix);
  if (choice === "ok") await withProgress("Upload", (report) => upload(files, prefix, report));
}

async function upload(files, prefix, report) {
  const existing = [];
  const failures = [];
  let stored = 0;
  for (const [at, file] of files.entries()) {
    report(partOf(stored, `${counted(files.length, "file")} stored`));
    const key = prefix + file.name;
    try {
      announce([{ type: "put", ...await api.write(key, file, { type: await typeOfFile(file), revision: 0 }) }]);
      stored += 1;
    } catch (error) {
      if (error.status === 412) existing.push(key);
      else failures.push(`${file.name}: ${error.message}`);
      if (error instanceof api.OutcomeUnknown) {
        const rest = files.slice(at + 1).map(({ name }) => name);
        if (rest.length) failures.push(`The upload stopped before ${some(rest)}.`);
        break;
      }
    }
  }
  if (existing.length === 1) failures.unshift(`The key ${existing[0]} already exists. To replace its value, open it and drop the file there.`);
  if (existing.length > 1) failures.unshift(`The keys ${some(existing)} already exist. To replace a value, open its key and drop the file there.`);
  if (failures.length) throw new Error([...stored ? [`${stored} of ${files.length} files stored.`] : [], ...failures].join(" "));
  tell(files.length === 1 ? "Stored." : `${files.length} files stored.`);
}

export async function chooseFiles(prefix) {
  const files = await choose({ multiple: true });
  if (files.length) await storeFiles(files, prefix);
}
