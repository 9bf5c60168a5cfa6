/** Entries, values and conditions, between their forms in JavaScript and on the wire. */

import { KvError } from "./errors.js";
import { SOURCES, parseJson, replaceNumber } from "./numbers.js";
import { checkWhole } from "./options.js";

const JSON_TYPE = "application/json";
export const UNTYPED = "application/octet-stream";
/** Ends the stored media type of bytes that may be valid UTF-8, which the server would otherwise return just like a string. */
const BYTES_PARAMETER = "; kvstore=bytes";
const OPTIONAL_FIELDS = ["delete", "check", "increment", "merge", "initial_ttl", "content_type", "encoding", "if_none_match"];
const CALL_ARGUMENTS_MAX = 8192;
const SAMPLED_BYTES = 256;

/** @type {TextDecoder | undefined} */
let strictDecoder;

/** A key with its value, revision and times. */
export class Entry {
  constructor(wire, asBytes) {
    this.key = wire.key;
    if (wire.elements_url) this.elementsUrl = wire.elements_url;
    else if ("value" in wire) this.value = wire.encoding === "base64" ? fromBase64(wire.value) : wire.value;
    if (wire[SOURCES]) this[SOURCES] = wire[SOURCES];

    let type = wire.content_type;
    if (type?.endsWith(BYTES_PARAMETER)) {
      asBytes = true;
      type = type === UNTYPED + BYTES_PARAMETER ? undefined : type.slice(0, -BYTES_PARAMETER.length);
    }
    if (type) this.contentType = type;
    if (asBytes && typeof this.value === "string" && this.contentType !== JSON_TYPE) this.value = this.bytes();
    this.version = wire.version;
    this.revision = wire.revision;
    this.createdAt = new Date(wire.created_at);
    this.updatedAt = new Date(wire.updated_at === wire.created_at ? this.createdAt : wire.updated_at);
    if (wire.expires_at) this.expiresAt = new Date(wire.expires_at);
  }

  /** The value as bytes, whether they are text or not; of a document, its JSON. */
  bytes() {
    checkHasValue(this);
    if (this.value instanceof Uint8Array) return this.value;
    const isText = typeof this.value === "string" && this.contentType !== JSON_TYPE;
    if (isText) return new TextEncoder().encode(this.value);
    return new TextEncoder().encode(JSON.stringify(replaceNumber.call(this, "value", this.value), replaceNumber));
  }
}

export const entryOf = (wire, asBytes) => wire && new Entry(wire, asBytes);

/** @type {(entry: Entry) => void} */
export function checkHasValue({ key, elementsUrl }) {
  if (!elementsUrl) return;
  const detail = `${JSON.stringify(key)} holds a large collection, which has no single value; read its elements with redis()`;
  throw new KvError(detail, { code: "wrong-type", detail, isRetryable: false });
}

/**
 * Returns the text if the bytes are valid UTF-8.
 * @type {(bytes: Uint8Array) => string | Uint8Array}
 */
function textOrBytes(bytes) {
  try {
    return (strictDecoder ??= new TextDecoder("utf-8", { fatal: true, ignoreBOM: true })).decode(bytes);
  } catch {
    return bytes;
  }
}

/**
 * Returns the media type with which bytes must be stored so that they are read as bytes.
 * @type {(bytes: Uint8Array, contentType?: string) => string | undefined}
 */
export function mediaTypeForBytes(bytes, contentType) {
  return mayBeUtf8(bytes) ? String(contentType || UNTYPED).trim() + BYTES_PARAMETER : contentType;
}

/**
 * Looks only at the first bytes, because a decoder would copy the value or throw, and a needless `BYTES_PARAMETER` is harmless.
 * @type {(bytes: Uint8Array) => boolean}
 */
function mayBeUtf8(bytes) {
  let previous = 0;
  for (let at = 0; at < Math.min(bytes.length, SAMPLED_BYTES); at++) {
    const byte = bytes[at];
    const isStrayContinuation = byte >> 6 === 0b10 && previous < 0x80;
    if (isStrayContinuation || byte > 0xf4) return false;
    previous = byte;
  }
  return true;
}

/** @type {(argument: unknown) => unknown} */
export function wireArgument(argument) {
  const bytes = bytesOf(argument);
  return bytes ? { base64: toBase64(bytes) } : argument;
}

/**
 * Decodes a Redis reply in which all strings but the status OK are base64. A binary string may also have the form `{ base64 }`.
 * @type {(wire: unknown, asBytes?: boolean) => unknown}
 */
export function replyOf(wire, asBytes) {
  if (Array.isArray(wire)) return wire.map((element) => replyOf(element, asBytes));
  if (wire?.base64) return fromBase64(wire.base64);
  if (typeof wire !== "string") return wire;
  if (wire !== "OK" && (wire.length % 4 || /[^\w+/=]/.test(wire))) {
    const detail = "a Redis reply is not base64; check whether a proxy removes the Upstash-Encoding header";
    throw new KvError(detail, { code: "bad-answer", detail, outcome: "unknown", isRetryable: false });
  }
  const bytes = wire === "OK" ? new TextEncoder().encode(wire) : fromBase64(wire);
  return asBytes ? bytes : textOrBytes(bytes);
}

/**
 * Returns the value that a read returns for the entry of a put.
 * @param {Entry} entry
 * @param {boolean} [asBytes]
 * @returns {unknown}
 */
export function valueAsRead({ value, contentType }, asBytes) {
  if (!(value instanceof Uint8Array)) return new Entry(parseJson(toJson(wireValue(value))), asBytes).value;
  return contentType === JSON_TYPE ? parseJson(`[${new TextDecoder().decode(value)}]`)[0] : value;
}

/**
 * Rounds a TTL up to whole seconds. Other values, such as null and "keep", are left for the server to check.
 * @template T
 * @param {T} ttl
 * @returns {T | number}
 */
export function wireTtl(ttl) {
  return typeof ttl === "number" ? Math.ceil(ttl) : ttl;
}

/**
 * Converts the TTL of an operation in which null has no meaning of its own.
 * @type {(ttl: unknown) => unknown}
 */
export const optionalTtl = (ttl) => wireTtl(ttl ?? undefined);

/** The bytes of a value that is made of bytes; undefined for any other. */
export function bytesOf(value) {
  if (value instanceof ArrayBuffer) return new Uint8Array(value);
  if (ArrayBuffer.isView(value)) return new Uint8Array(value.buffer, value.byteOffset, value.byteLength);
}

/** JSON, or a TypeError where it would leave something out or change it in silence. */
export function toJson(document) {
  const json = JSON.stringify(document, function (name, value) {
    const exact = replaceNumber.call(this, name, value);
    if (!Object.is(exact, value)) return exact;

    const given = this[name];
    const isNoNumber = typeof given === "number" && !Number.isFinite(given);
    if (isNoNumber || bytesOf(given) || isOpaque(value)) {
      throw new TypeError(`JSON cannot represent ${isNoNumber ? given : `the ${given.constructor.name}`} in ${name || "the value"}`);
    }
    return value;
  });
  // Only lone surrogates are written as escapes.
  if (json.includes("\\ud")) {
    for (const [escape] of json.matchAll(/\\(\\|ud[89a-f]..)/g)) checkWhole(JSON.parse(`"${escape}"`));
  }
  return json;
}

/** A Map, an Error, a Promise that nobody waited for: JSON would make {} of it. */
function isOpaque(value) {
  const isEmpty = typeof value === "object" && value !== null && Object.keys(value).length === 0;
  return isEmpty && !["[object Object]", "[object Array]"].includes(Object.prototype.toString.call(value));
}

/** A value as a member of a JSON body. */
export function wireValue(value) {
  const bytes = bytesOf(value);
  if (bytes) return { value: toBase64(bytes), encoding: "base64" };
  if (["undefined", "function", "symbol"].includes(typeof value)) {
    throw new TypeError(`a value must be a string, bytes or JSON; got ${typeof value}`);
  }
  return { value };
}

/** An item of a batch as it travels. The server refuses members that it does not know. */
export function wireItem({ value, contentType, ttl, initialTtl, ifRevision, ifAbsent, ifPresent, ...fields }) {
  if ("if_match" in fields && fields.if_match == null) throw new TypeError(`if_match must be a revision or an ETag; got ${fields.if_match}`);
  const isPatch = fields.increment != null || fields.merge != null;
  const isPut = !(isPatch || fields.delete || fields.check);
  // Null is a value in a put, and clears the expiry in a patch. In any other optional field, it means that the field is absent.
  const wire = {
    ...((isPut || value != null) && wireValue(value)),
    content_type: contentType ?? undefined,
    ttl: isPatch ? wireTtl(ttl) : optionalTtl(ttl),
    initial_ttl: optionalTtl(initialTtl),
    ...wireCondition({ ifRevision, ifAbsent, ifPresent }),
  };
  for (const [name, given] of Object.entries(fields)) {
    if (given == null && OPTIONAL_FIELDS.includes(name)) continue;
    const field = name === "initial_ttl" ? wireTtl(given) : given;
    if (wire[name] !== undefined && wire[name] !== field) throw new TypeError(`${name} conflicts with another field of the item; set only one`);
    wire[name] = field;
  }
  const bytes = bytesOf(value);
  if (bytes) wire.content_type = mediaTypeForBytes(bytes, wire.content_type);
  return wire;
}

export function wireCondition({ ifRevision, ifAbsent, ifPresent }) {
  return { if_match: ifRevision ?? (ifPresent ? "*" : undefined), if_none_match: ifAbsent ? "*" : undefined };
}

function toBase64(bytes) {
  if (globalThis.Buffer) return globalThis.Buffer.from(bytes).toString("base64");
  let text = "";
  for (let at = 0; at < bytes.length; at += CALL_ARGUMENTS_MAX) text += String.fromCharCode.apply(null, bytes.subarray(at, at + CALL_ARGUMENTS_MAX));
  return btoa(text);
}

export function fromBase64(text) {
  // The result is a copy, because a small Buffer shares its memory with unrelated data.
  if (globalThis.Buffer) return new Uint8Array(globalThis.Buffer.from(text, "base64"));
  const binary = atob(text);
  const bytes = new Uint8Array(binary.length);
  for (let at = 0; at < bytes.length; at++) bytes[at] = binary.charCodeAt(at);
  return bytes;
}
