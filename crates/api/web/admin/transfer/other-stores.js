// Items that other programs write, each known by all of its members: Cloudflare's `kv bulk put`, redis-dump, Consul, Deno's kv-utils, etcd.

import { fromBase64, text as decoded } from "../bytes.js";
import { elements, members, object } from "../json.js";
import { quoted } from "./items.js";

const BASE64 = ["encoding", '"base64"'];
const REDIS_TYPES = ["string", "list", "set", "zset", "hash", "stream"];
/** The names that Consul's HTTP API uses for the fields of an export, and those that it adds. */
const CONSUL_API_NAMES = ["Key", "Value", "Flags", "Namespace", "Partition", "Session", "LockIndex", "CreateIndex", "ModifyIndex"];
const REDIS_ADVICE = "use kvstore import on the command line, because the data browser imports only strings of database 0";
const DENO_SCALARS = ["string", "bigint", "KvU64", "Date", "number", "boolean", "null"];

const parsed = (entry, name) => JSON.parse(entry.get(name) ?? "null");

function cloudflare(entry) {
  const [ttl, end] = [parsed(entry, "expiration_ttl"), parsed(entry, "expiration")];
  const expiry = ttl !== null ? ["ttl", quoted(ttl)] : end !== null && ["expires_at", quoted(new Date(end * 1000).toISOString())];
  const item = [["key", entry.get("key")], ["value", entry.get("value")], parsed(entry, "base64") && BASE64, expiry];
  return { item, loses: parsed(entry, "metadata") !== null && "has metadata, which kvstore cannot keep" };
}

function consul(entry) {
  const isElsewhere = ["namespace", "partition"].some((name) => (parsed(entry, name) || "default") !== "default");
  const item = [["key", entry.get("key")], ["value", quoted(parsed(entry, "value") ?? "")], BASE64];
  const lock = Boolean(parsed(entry, "session")) && "has a session lock, which kvstore cannot keep";
  return { item, loses: isElsewhere ? "has a namespace or partition, which kvstore cannot keep" : parsed(entry, "flags") === 0 ? lock : "has flags, which kvstore cannot keep", isConsul: true };
}

function redisDump(entry) {
  const type = parsed(entry, "type");
  const [database, ttl] = [parsed(entry, "db"), parsed(entry, "ttl")];
  if (type !== "string" || database !== 0 || !entry.get("value").startsWith('"')) {
    throw new Error(`the key ${entry.get("key")} is a Redis ${type} of database ${database}; ${REDIS_ADVICE}`);
  }
  // Redis reports 0 for a key in its last second, and -2 for one that has expired.
  const expiry = ttl === -2 ? ["expires_at", '"2000-01-01T00:00:00Z"'] : ttl !== -1 && ["ttl", ttl === 0 ? "1" : entry.get("ttl")];
  // The only sign of redis-dump's option --base64 is `size`, which counts the characters before they were encoded.
  const [text, size] = [parsed(entry, "value"), parsed(entry, "size")];
  const digits = text.replaceAll("\n", "");
  const isEncoded = size !== null && text.endsWith("\n") && digits.length % 4 === 0 && /^[A-Za-z\d+/]+={0,2}$/u.test(digits) && size <= atob(digits).length;
  return { item: [["key", entry.get("key")], ["value", isEncoded ? quoted(digits) : entry.get("value")], isEncoded && BASE64, expiry] };
}

/** Deno writes each value as its type and its JSON. */
const typed = (json) => ({ type: parsed(members(json), "type"), json: members(json).get("value") ?? "null" });

const isDefined = (json) => typed(json).type !== "undefined";

function denoDocument({ type, json }) {
  if (type === "number" && json.startsWith('"')) throw new Error(`the value has the number ${json}, which JSON cannot hold`);
  if (DENO_SCALARS.includes(type)) return json;
  if (type === "Array") return `[${elements(json).map((element) => (isDefined(element) ? denoDocument(typed(element)) : "null")).join()}]`;
  if (type !== "object") throw new Error(`the value has the Deno type ${type}, which is not supported`);
  return object([...members(json)].filter(([, member]) => isDefined(member)).sort(([one], [other]) => (one < other ? -1 : 1)).map(([name, member]) => [name, denoDocument(typed(member))]));
}

function deno(entry) {
  const parts = elements(entry.get("key")).map(typed).map(({ type, json }) => {
    if (!["string", "bigint", "number", "boolean"].includes(type)) throw new Error(`the key has a part of type ${type}, which cannot be converted to a string`);
    return json.startsWith('"') ? JSON.parse(json) : json;
  });
  const value = typed(entry.get("value"));
  const isBytes = ["Uint8Array", "ArrayBuffer"].includes(value.type);
  const json = isBytes ? quoted(btoa(atob(JSON.parse(value.json).replaceAll("-", "+").replaceAll("_", "/")))) : denoDocument(value);
  const length = parsed(members(entry.get("value")), "byteLength");
  if (isBytes && length !== null && length !== atob(JSON.parse(json)).length) throw new Error("the value does not match its byteLength");
  const item = [["key", quoted(parts.join("/"))], ["value", json], isBytes && BASE64];
  return { item };
}

/** Each program's members, and what tells its items from ours. */
const PROGRAMS = [
  [deno, ["versionstamp"], (entry) => entry.get("key").startsWith("[") && entry.get("value")?.startsWith("{")],
  [redisDump, ["db", "ttl", "type", "size"], (entry) => ["db", "ttl", "type", "value"].every((name) => entry.has(name))],
  [consul, ["flags", "namespace", "partition"], (entry) => /^\d+$/u.test(entry.get("flags"))],
  [cloudflare, ["expiration", "expiration_ttl", "base64", "metadata"], (entry) => entry.size > 2 && entry.get("value")?.startsWith('"')],
];

/** The members that items of other programs have beside a key and a value. */
export const OTHER_MEMBERS = PROGRAMS.flatMap(([, names]) => names);

/**
 * Returns whether an object is an entry from Consul's HTTP API.
 * @param {Map<string, string>} entry
 */
export const isOfConsulApi = (entry) => ["Key", "Value", "Flags"].every((name) => entry.has(name));

/**
 * Returns whether an object maps keys to Redis types and values, as the Python tool redis-dump-load writes it.
 * @param {Map<string, string>} dump
 */
export function isRedisDumpObject(dump) {
  const isWrapper = (json) => {
    const fields = json.startsWith("{") && members(json);
    return fields && fields.has("value") && REDIS_TYPES.includes(parsed(fields, "type")) && [...fields.keys()].every((name) => ["type", "value", "ttl", "expireat"].includes(name));
  };
  return dump.size > 0 && [...dump.values()].every(isWrapper);
}

/** `{entry, loses, isConsul}`: another program's item as one of ours, and what it had that is not kept. Any other item stays as it is. */
export function translated(entry) {
  const fits = ([, names, isOfIt]) => entry.has("key") && isOfIt(entry) && [...entry.keys()].every((name) => ["key", "value", ...names].includes(name));
  const isOfApi = isOfConsulApi(entry) && [...entry.keys()].every((name) => CONSUL_API_NAMES.includes(name));
  const { item, ...facts } = (isOfApi ? consul(new Map([...entry].map(([name, json]) => [name.toLowerCase(), json]))) : PROGRAMS.find(fits)?.[0](entry)) ?? {};
  if (!item && isOfConsulApi(entry)) throw new Error("it resembles an entry from Consul, but has an unknown field; to drop it, use kvstore import --format consul --accept-loss extra-fields");
  if (!item && entry.has("db") && entry.has("type")) throw new Error(`it is part of a Redis dump; ${REDIS_ADVICE}`);
  return { entry: item ? new Map(item.filter(Boolean)) : entry, ...facts };
}

/** Whether an object is the answer of `etcdctl get -w json`. */
export function isOfEtcd(answer) {
  const header = answer.get("header")?.startsWith("{") && members(answer.get("header"));
  const hasPart = answer.get("kvs")?.startsWith("[") || (header && (header.has("revision") || header.has("cluster_id")));
  return Boolean(hasPart) && [...answer.keys()].every((name) => ["header", "kvs", "count", "more"].includes(name));
}

/** The JSON of each entry in such an answer. */
export function entriesOfEtcd(answer) {
  const all = elements(answer.get("kvs") ?? "[]");
  const count = Number(parsed(answer, "count"));
  if (count > all.length) throw new Error(`The file has only ${all.length} of the ${count} etcd entries. Export again without --limit and --count-only.`);
  if (all.length && !all.some((entry) => members(entry).has("value"))) throw new Error("The file has no values. Export again without --keys-only.");
  return all;
}

/** One of them, as `translated` gives it. */
export function fromEtcd(entry) {
  const key = decoded(fromBase64(parsed(entry, "key") ?? ""));
  if (key === null) throw new Error("the key is not UTF-8");
  const loses = Number(parsed(entry, "lease")) !== 0 && "has a lease, whose expiry time etcdctl does not export";
  return { entry: new Map([["key", quoted(key)], ["value", entry.get("value") ?? '""'], BASE64]), loses };
}
