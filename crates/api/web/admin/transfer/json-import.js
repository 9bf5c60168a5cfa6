// JSON files as entries: items in lines or an array, one object of keys and values, the rows of another database.
//
// The whole file is read before its form is judged, and no form is guessed from one member: where two are possible, the user chooses.

import { isAppendLine } from "../collections/append-lines.js";
import { base64OfText } from "../bytes.js";
import { documents, elements, memberList, members, object, verbatimMembers, withoutLineBreaks } from "../json.js";
import { isAltered } from "../stored.js";
import { counted } from "../words.js";
import { at, ITEM_MEMBERS, keyWarning, quoted, refuseLoss } from "./items.js";
import { isLibraryLine } from "./libraries.js";
import { isNumber } from "./numbers.js";
import { entriesOfEtcd, fromEtcd, isOfConsulApi, isOfEtcd, isRedisDumpObject, OTHER_MEMBERS, translated } from "./other-stores.js";
import { mapProblem } from "./wrapped-map.js";

/** What APIs put beside the rows of a page, in small letters and without underscores. */
const OF_PAGES = ["page", "perpage", "count", "total", "totalitems", "totalcount", "totalrows", "offset", "hasmore", "next", "nextcursor", "nextpagetoken"];
/** Members that are offered as the key of a row, and how deep they may lie. */
const KEY_CHOICES_MAX = 100;
const KEY_DEPTH_MAX = 3;

const isObject = (json) => json.startsWith("{");
const nameInAnyCase = (entry, wanted) => [...entry.keys()].find((name) => name.toLowerCase() === wanted);
const isItem = (entry) => ["key", "value"].every((name) => nameInAnyCase(entry, name)) || isAppendLine(entry) || isLibraryLine(entry) || isOfConsulApi(entry);
const foreignMembers = (entry) => [...entry.keys()].filter((name) => !ITEM_MEMBERS.includes(name) && !OTHER_MEMBERS.includes(name));
const numbered = (list) => list.map((json, index) => ({ json, place: `Item ${index + 1}` }));

/** An item that lacks its key or its value, or an object of keys and values with such a key. */
function resemblesItem(entry) {
  const names = [...entry.keys()];
  return ["key", "value"].some((name) => names[0] === name || (entry.has(name) && foreignMembers(entry).length <= 1));
}

/** The member that is an array of objects, if there is exactly one. */
function arrayOfRows(entry) {
  const found = [...entry].filter(([, json]) => json.startsWith("[") && elements(json).some(isObject));
  return found.length === 1 ? found[0][0] : undefined;
}

/** The member with the rows, if the object may be a page of an API. */
function rowsOfPage(entry) {
  const name = arrayOfRows(entry);
  const hasPaging = [...entry.keys()].some((other) => OF_PAGES.includes(other.toLowerCase().replaceAll("_", "")));
  return hasPaging || name?.toLowerCase() === "items" ? name : undefined;
}

/** Returns a message if the last page of a file announces another page. */
function missingPages({ json }) {
  const announces = ([name, value]) => /^(?:hasmore|next(?:cursor|token|pagetoken)?|lastevaluatedkey)$/iu.test(name.replaceAll("_", "")) && !["null", "false", "0", '""'].includes(value);
  const found = isObject(json) && [...members(json)].findLast(announces);
  return found ? [`The field ${quoted(found[0])} of the last page shows that more rows follow.`] : [];
}

/** The objects of a file, out of the arrays or the pages that hold them. */
function objectsOf(parts, within) {
  const isList = ({ json }) => json.startsWith("[") || (within !== undefined && isObject(json));
  if (!parts.some(isList)) return parts;
  const unpacked = (part) => (isList(part) ? elements(isObject(part.json) ? members(part.json).get(within) ?? "[]" : part.json) : [part.json]);
  return numbered(parts.flatMap(unpacked));
}

/** The names, and below them the JSON pointers, of the strings and numbers in a row. */
function keyChoices(json, path = []) {
  if (!isObject(json)) {
    const pointer = path.map((name) => `/${name.replaceAll("~", "~0").replaceAll("/", "~1")}`).join("");
    return path.length && (json.startsWith('"') || isNumber(json)) ? [path.length === 1 && !path[0].startsWith("/") ? path[0] : pointer] : [];
  }
  if (path.length === KEY_DEPTH_MAX) return [];
  return [...members(json)].slice(0, KEY_CHOICES_MAX).flatMap(([name, member]) => keyChoices(member, [...path, name])).slice(0, KEY_CHOICES_MAX);
}

const ofRows = (objects, question, mayBeMap = false) => ({ form: "rows", objects, question, mayBeMap, keys: keyChoices(objects[0].json) });

/**
 * The form of a JSON file: `{form, objects}`, where the form is "items", "map", "etcd" or "rows". Rows need a choice: they have a `question`,
 * the `keys` that can be chosen, and `mayBeMap` where the file can also be one object of keys and values.
 */
export function formOfJson(text, fileName) {
  const parts = documents(text).map(({ json, line }) => ({ json, place: `Line ${line}` }));
  const [{ json }] = parts;
  const first = isObject(json) ? members(json) : new Map();
  const isBatch = first.size === 1 && first.get("items")?.startsWith("[");
  if (parts.length > 1 || !isObject(json) || isBatch || isItem(first)) {
    const within = isBatch ? "items" : isItem(first) ? undefined : rowsOfPage(first);
    const objects = objectsOf(parts, within);
    const lacking = within === undefined ? 0 : parts.filter((part) => isObject(part.json) && !members(part.json).has(within)).length;
    const notes = lacking ? [`The file has ${counted(lacking, "page", "pages")} without the field ${quoted(within)}.`] : [];
    if (within !== undefined) notes.push(...missingPages(parts.at(-1)));
    const entry = objects.length && isObject(objects[0].json) ? members(objects[0].json) : null;
    if (!entry || isItem(entry) || (resemblesItem(entry) && !foreignMembers(entry).length)) return { form: "items", objects, notes };
    const mayBeMap = Boolean(isBatch) && parts.length === 1;
    return { ...ofRows(objects, "The file has rows without “key” and “value”. Choose the field that contains the key.", mayBeMap), whole: json, notes };
  }
  if (isOfEtcd(first)) return { form: "etcd", objects: numbered(entriesOfEtcd(first)) };
  if (isRedisDumpObject(first)) {
    const question = "The file looks like a Redis dump, so use kvstore import on the command line. If it is not a dump, choose “Each field is an entry”.";
    return { form: "rows", question, mayBeMap: true, keys: [], whole: json };
  }
  const within = rowsOfPage(first);
  const isLines = /\.(?:ndjson|jsonl)$/iu.test(fileName) && !json.includes("\n");
  const other = within !== undefined ? `a page with rows in ${quoted(within)}` : (resemblesItem(first) || isLines) && "a single row";
  if (!other) {
    const problem = mapProblem(first, arrayOfRows(first));
    if (!problem) return { form: "map", whole: json };
    return { form: "rows", question: `${problem} If this is intended, choose “Each field is an entry”.`, mayBeMap: true, keys: [], whole: json };
  }
  const notes = within === undefined ? [] : missingPages(parts[0]);
  return { ...ofRows(objectsOf(parts, within), `The file may be an object of keys and values, or ${other}. Choose where the keys are.`, true), whole: json, notes };
}

const keyPath = (key) => (key.startsWith("/") ? key.slice(1).split("/").map((name) => name.replaceAll("~1", "/").replaceAll("~0", "~")) : [key]);

function keyOfRow(json, key) {
  const found = keyPath(key).reduce((within, name) => (within && isObject(within) ? members(within).get(name) : undefined), json);
  if (!found) throw new Error(`the row has no field ${quoted(key)}`);
  if (found === '""') throw new Error(`the field ${quoted(key)} is empty`);
  if (!isNumber(found) && !found.startsWith('"')) throw new Error(`the field ${quoted(key)} is neither a string nor a number`);
  return isNumber(found) ? found : JSON.parse(found);
}

/** The fields of an item. A repeated field is an error, because one of its values would be lost. */
function fieldsOfItem(json) {
  const fields = new Map();
  for (const [name, value] of memberList(json)) {
    if (fields.has(name)) throw new Error(`it has the duplicate field ${quoted(name)}`);
    fields.set(name, value);
  }

  // An export adds no spaces or escapes, so those in its documents belong to the value.
  const document = fields.get("content_type") === '"application/json"' && json.startsWith('{"key":"') && verbatimMembers(json).get("value");
  if (document && isAltered(document) && json.includes(`","value":${document},"content_type":"application/json"`) && !fields.has("encoding")) {
    fields.set("value", quoted(base64OfText(document))).set("encoding", '"base64"');
  }
  return fields;
}

/** Adds the entries of a file in this form to `items`. Rows need the option `key`, or `isMap`, and take `keyField`. */
export function readJson({ form, objects, whole, notes = [] }, { key, keyField, isMap }, items) {
  if (form === "map" || isMap) {
    for (const [name, json] of memberList(whole)) at(`Key ${quoted(name)}`, () => items.put(name, json, `Key ${quoted(name)}`));
    return;
  }
  if (notes.length) throw new Error(`${notes.join(" ")} To import the file anyway, use kvstore import --accept-loss unseen-keys.`);
  const [dropped, ...nested] = form === "rows" && keyField === "drop" ? keyPath(key) : [];
  if (nested.length) throw new Error("The import cannot remove a nested field, so keep the key field.");
  let startsWithConsul;
  const add = (json, place) => {
    if (!isObject(json)) throw new Error("it is not a JSON object");
    if (form === "rows") {
      const [name, row] = [keyOfRow(json, key), withoutLineBreaks(json)];
      items.warn(keyWarning(name), name);
      items.put(name, dropped === undefined ? row : object(memberList(row).filter(([field]) => field !== dropped)), place);
      return;
    }
    const { entry, loses, isConsul = false } = (form === "etcd" ? fromEtcd : translated)(fieldsOfItem(place.startsWith("Line") ? withoutLineBreaks(json) : json));
    const capitalized = ["key", "value"].filter((name) => !entry.has(name)).map((name) => nameInAnyCase(entry, name)).find(Boolean);
    if (capitalized) throw new Error(`it has the field ${quoted(capitalized)}, but the fields of an entry must be in lowercase; rename them, or use kvstore import --key`);
    items.add(entry, place);
    startsWithConsul ??= isConsul;
    if (loses) refuseLoss(JSON.parse(entry.get("key")), `${loses}; to store only its value`, "metadata");
    if (startsWithConsul && !isConsul && entry.has("value")) {
      refuseLoss(JSON.parse(entry.get("key")), "does not have the Consul format of the first entry; to store its value unchanged", "escapes");
    }
  };
  for (const { json, place } of objects) at(place, () => add(json, place));
}
