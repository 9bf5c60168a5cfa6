// What the list shows: the folders of a prefix and the keys beside them, or what a search finds. It reads pages, and keeps them in step
// with changes. It knows no element of the page.

import { readableWithin } from "./access.js";
import * as api from "./api.js";
import { databaseOf, onlyDatabaseZero, spansDatabases } from "./redis/databases.js";
import { folderOf, MIXED, mixedFolders, mixedKeys } from "./redis/mixed-separators.js";
import { parseSearch } from "./redis/patterns.js";

/** Folders that are read at once, and for how long: between two of them there may be many keys. */
const FOLDERS = 200;
const FOLDERS_MS = 3000;
/** A search goes on by itself until it has this many keys more, or has taken so long. */
const SEARCH_KEYS = 100;
const SEARCH_MS = 5000;
/** The server orders by key alone, so "newest first" reads all keys of a folder: for so long before it asks, keeping so many. */
const SORT_MS = 15_000;
const SORTED_KEYS = 10_000;
const PAGE_KEYS = 200;
const PAGE_KEYS_MAX = 10_000;

/** Keys are in the order of their code points, not in that of JavaScript. */
export function compare(one, other) {
  const [left, right] = [Array.from(one), Array.from(other)];
  const at = left.findIndex((character, index) => character !== right[index]);
  if (at < 0) return left.length - right.length;
  return right[at] === undefined ? 1 : left[at].codePointAt(0) - right[at].codePointAt(0);
}

/** Times have one width, so they sort as texts. */
const newestFirst = (one, other) => (one.updated_at === other.updated_at ? compare(other.key, one.key) : one.updated_at < other.updated_at ? 1 : -1);

/** Where a name belongs in a sorted list, and whether it is there. */
function find(list, name, nameOf, order) {
  let [from, to] = [0, list.length];
  while (from < to) {
    const middle = (from + to) >> 1;
    if (order(nameOf(list[middle]), name) < 0) from = middle + 1;
    else to = middle;
  }
  return { at: from, found: from < list.length && nameOf(list[from]) === name };
}

const nameOfFolder = (folder) => folder;
const nameOfEntry = ({ key }) => key;

export class ListModel {
  /** Names of folders, with all before them. `nextFolder` is the cursor after the last, or null at the end. */
  folders = [];
  nextFolder = "";
  /** Entries without their values. */
  entries = [];
  next = "";
  isLoading = true;
  /** What went wrong; `more` tries again. */
  error = null;
  /** In the order "newest": the number of keys or matches that were read, and whether older ones were dropped. */
  examined = 0;
  isTrimmed = false;
  /** In that order, the keys that changed while pages were read: what a page says of them may be older. */
  #changed = new Set();
  #readsFolders = false;
  #stop = new AbortController();
  #draw;

  constructor({ prefix, isDatabaseZero, delimiter, search, order }, draw) {
    // `roots` are what the token may read, where that is not the whole folder.
    Object.assign(this, { prefix, isDatabaseZero, delimiter, search, query: parseSearch(search), order, roots: readableWithin(prefix) });
    // A pattern matches whole names, so its results have no folders.
    if (this.query.isPattern) this.delimiter = "";
    if (this.roots) Object.assign(this, { folders: this.roots, nextFolder: null, next: null, isLoading: false });
    this.#draw = () => { if (!this.#stop.signal.aborted) draw(); };
  }

  stop() {
    this.#stop.abort();
  }

  /** What keys begin with that a jump to the search's text would show. */
  get start() {
    return this.prefix + this.query.start;
  }

  /** Whether all keys that begin with `start` belong to this list. If not, exporting or deleting them would include keys that it hides. */
  get isRange() {
    return !this.roots && this.query.isPrefix && !(this.isDatabaseZero && spansDatabases(this.start));
  }

  /** Reads a page with one of the API's listing functions. */
  async #read(list, range) {
    const read = (part) => list(part, this.#stop.signal);
    const combine = list === api.folders ? mixedFolders : mixedKeys;
    const page = await (range.delimiter === MIXED ? combine(read, range, this.#byName) : read(range));
    return this.isDatabaseZero ? onlyDatabaseZero(page, Boolean(range.reverse)) : page;
  }

  get #range() {
    return { prefix: this.prefix, delimiter: this.delimiter, reverse: this.order === "reverse" || null };
  }

  /** The keys that a search examines, which include those inside folders. */
  get #searchedRange() {
    const { isPattern, contains } = this.query;
    return { ...this.#range, prefix: isPattern ? this.start : this.prefix, delimiter: null, contains };
  }

  /** Compares names in the order in which pages bring them. */
  #byName = (one, other) => (this.order === "reverse" ? compare(other, one) : compare(one, other));

  /** Reads on: at first folders and keys, later keys. */
  async more() {
    if (this.next === null && this.nextFolder !== "") return;
    this.isLoading = true;
    this.error = null;
    this.#draw();
    try {
      const keys = this.order === "newest" ? this.#sort() : this.search ? this.#search() : this.#moreKeys();
      await Promise.all([this.nextFolder === "" && this.moreFolders(), keys]);
    } catch (error) {
      if (error.name !== "AbortError") this.error = error;
    }
    this.isLoading = false;
    this.#draw();
  }

  async moreFolders() {
    if (!this.delimiter) this.nextFolder = null;
    if (this.nextFolder === null || this.#readsFolders) return;
    this.#readsFolders = true;
    const [began, wanted] = [performance.now(), this.folders.length + FOLDERS];
    try {
      do {
        const range = { ...this.#range, prefix: this.start, limit: FOLDERS, cursor: this.nextFolder };
        const page = await this.#read(api.folders, range);
        this.folders.push(...page.prefixes.filter((name) => !find(this.folders, name, nameOfFolder, this.#byName).found));
        this.nextFolder = page.next_cursor ?? null;
        this.#draw();
      } while (this.nextFolder !== null && this.folders.length < wanted && performance.now() - began < FOLDERS_MS);
    } finally {
      this.#readsFolders = false;
    }
  }

  /** Reads until there is a key: folders lie between them, and are shown already. */
  async #moreKeys() {
    for (let found = 0; !found && this.next !== null;) {
      const page = await this.#read(api.previews, { ...this.#range, limit: PAGE_KEYS, cursor: this.next });
      this.#add(page);
      found = page.results.length;
      if (!found && this.next !== null) await this.#skipFolders();
    }
  }

  /** Moves the cursor over a large page that has folders alone. */
  async #skipFolders() {
    const page = await this.#read(api.keys, { ...this.#range, limit: PAGE_KEYS_MAX, cursor: this.next });
    const [first] = page.results;
    if (!first) this.next = page.next_cursor ?? null;
    else this.#add(await this.#read(api.previews, { ...this.#range, [this.order === "reverse" ? "end" : "start"]: first.key }));
  }

  /** Reads all keys of the folder or the search from the last one down, since keys with a time in them have the newest there. */
  async #sort() {
    const began = performance.now();
    while (this.next !== null && performance.now() - began < SORT_MS) {
      const range = { ...(this.search ? this.#searchedRange : this.#range), reverse: true, cursor: this.next };
      const page = await (this.next === "" ? this.#read(api.previews, range) : this.#read(api.keys, { ...range, limit: PAGE_KEYS_MAX }));
      const found = this.search ? page.results.filter(({ key }) => this.#isFound(key)) : page.results;
      this.examined += found.length;
      this.#add({ ...page, results: found.filter(({ key }) => !this.#changed.has(key)) });
      this.#draw();
    }
  }

  #add(page) {
    this.entries.push(...page.results);
    this.next = page.next_cursor ?? null;
    this.#reorder();
  }

  #reorder() {
    if (this.order !== "newest") return;
    this.entries.sort(newestFirst);
    if (this.entries.length <= SORTED_KEYS) return;
    this.entries.length = SORTED_KEYS;
    this.isTrimmed = true;
  }

  /** At first the keys that begin with the text, then all that contain it. A pattern needs only the second step. */
  async #search() {
    const { isPattern, matches } = this.query;
    if (this.next === "" && !isPattern) {
      const page = await this.#read(api.previews, { ...this.#range, prefix: this.start, limit: SEARCH_KEYS });
      this.entries = [...this.#unlisted(page.results), ...this.entries];
      this.#draw();
    }
    const [began, wanted] = [performance.now(), this.entries.length + SEARCH_KEYS];
    do {
      const page = await this.#read(api.previews, { ...this.#searchedRange, cursor: this.next });
      this.#add({ ...page, results: this.#unlisted(page.results).filter(({ key }) => matches(key.slice(this.prefix.length))) });
      this.#draw();
    } while (this.next !== null && this.entries.length < wanted && performance.now() - began < SEARCH_MS);
  }

  /** Omits the entries that an earlier page or a change has brought. */
  #unlisted(entries) {
    const known = new Set(this.entries.map(nameOfEntry));
    return entries.filter(({ key }) => !known.has(key));
  }

  /** Takes changes in. */
  apply(changes) {
    if (this.roots) return;
    const shrunk = new Set();
    for (const change of changes) {
      if (this.isDatabaseZero && databaseOf(change.key)) continue;
      const folder = this.#folderOf(change.key);
      // A search also lists the keys inside folders.
      if (folder === null || this.search) this.#applyToKey(change);
      if (folder === null) continue;
      if (change.type !== "put") shrunk.add(folder);
      else this.#insert(this.folders, folder, nameOfFolder, this.nextFolder, folder);
    }
    this.#reorder();
    this.#draw();
    for (const folder of shrunk) this.#removeEmpty(folder).catch(() => {});
  }

  #folderOf(key) {
    if (this.delimiter === MIXED) return key.startsWith(this.start) ? folderOf(key, this.start) : null;
    const at = this.delimiter ? key.indexOf(this.delimiter, this.start.length) : -1;
    const end = at + this.delimiter.length;
    return at < 0 || end === key.length || !key.startsWith(this.start) ? null : key.slice(0, end);
  }

  #applyToKey(change) {
    const isByName = !this.search && this.order !== "newest";
    const place = isByName ? find(this.entries, change.key, nameOfEntry, this.#byName) : { at: this.entries.findIndex(({ key }) => key === change.key) };
    const known = place.found ?? place.at >= 0;
    // A put that a page has shown already would take its preview away.
    const shown = known ? this.entries[place.at].revision : 0;
    if (change.type === "put" ? shown >= change.revision : shown > change.revision) return;
    const isSorted = this.order === "newest";
    if (isSorted && this.next !== null) this.#changed.add(change.key);
    if (change.type !== "put") {
      if (known) this.entries.splice(place.at, 1);
    } else if (known) this.entries[place.at] = change;
    else if (!change.key.startsWith(this.prefix) || (this.search && !this.#isFound(change.key))) return;
    else if (isSorted) this.entries.unshift(change);
    else if (isByName) this.#insert(this.entries, change.key, nameOfEntry, this.next, change);
    else this.entries.push(change);
  }

  #isFound(key) {
    return key.includes(this.query.contains) && this.query.matches(key.slice(this.prefix.length));
  }

  /** Adds what belongs between the lines that are read; the rest comes with its page. */
  #insert(list, name, nameOf, next, item) {
    const { at, found } = find(list, name, nameOf, this.#byName);
    if (!found && (next === null || (next !== "" && this.#byName(name, next) <= 0))) list.splice(at, 0, item);
  }

  /** Removes a folder that holds no key any more. */
  async #removeEmpty(folder) {
    if (!find(this.folders, folder, nameOfFolder, this.#byName).found) return;
    const { results } = await api.keys({ prefix: folder, limit: 1 }, this.#stop.signal);
    const { at, found } = find(this.folders, folder, nameOfFolder, this.#byName);
    if (found && !results.some(({ key }) => key !== folder)) this.folders.splice(at, 1);
    this.#draw();
  }
}
