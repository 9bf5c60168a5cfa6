// What a line of the list shows of a value: its kind, size and beginning, and a thumbnail.
//
// Previews come with their page. An entry that came without one, as those of the change feed do, and a thumbnail are requested once the
// line has been in view for a moment, a few at a time.

import * as api from "./api.js";
import { fromBase64, pictureType } from "./bytes.js";
import { readListed } from "./collections/field-ttls.js";
import { kindOf, lengthInWords, previewOfHead } from "./collections/heads.js";
import { countPagedFields, mayBePagedHash } from "./collections/paged-hashes.js";
import { isJsonType } from "./media-types.js";
import { binaryFormat } from "./redis/value-types.js";
import { useEffect, useMemo, useState } from "./preact.js";

/** Browsers have six connections for a server, for all tabs. */
const AT_ONCE = 2;
const IN_VIEW_MS = 80;
const KEPT = 200;
/** A JSON document up to this size is read for its beginning, which shows whether it is a hash. */
const JSON_BYTES_MAX = 1 << 20;
const THUMBNAIL_BYTES_MAX = 256 << 10;

const cache = new Map();
/** Lines that leave the page leave this too. */
const waiting = [];
let running = 0;

async function run() {
  if (running >= AT_ONCE || !waiting.length || document.hidden) return;
  running += 1;
  const { id, load, done } = waiting.shift();
  try {
    const loaded = await load();
    if (cache.size >= KEPT) cache.delete(cache.keys().next().value);
    cache.set(id, loaded);
    done(loaded);
  } catch {
    // The line stays without it.
  }
  running -= 1;
  run();
}

document.addEventListener("visibilitychange", () => { for (let started = 0; started < AT_ONCE; started += 1) run(); });

/** What `load` gives, once it is there; `id` says what of, and nothing is loaded without one. */
function useLoaded(id, load) {
  const [loaded, done] = useState(cache.get(id));
  useEffect(() => {
    if (!id || cache.has(id)) {
      done(cache.get(id));
      return undefined;
    }
    let isWanted = true;
    const job = { id, load, done: (result) => isWanted && done(result) };
    const timer = setTimeout(() => { waiting.push(job); run(); }, IN_VIEW_MS);
    return () => {
      isWanted = false;
      clearTimeout(timer);
      if (waiting.includes(job)) waiting.splice(waiting.indexOf(job), 1);
    };
  }, [id]);
  return loaded;
}

/** `kind` is "json", "number", "text", "picture", "bytes" or that of a collection. There may be a `text` or a `label`. */
export function described(length, bytes, type) {
  if (kindOf(type)) return previewOfHead(kindOf(type), length, bytes);
  const picture = pictureType(type, bytes);
  if (picture) return { length, kind: "picture", label: picture.replace("image/", "").toUpperCase(), picture, isHash: false };
  // The last character may be cut.
  const text = new TextDecoder().decode(bytes, { stream: true }).replaceAll(/\s+/gu, " ");
  const isUnread = length > 0 && !bytes.length;
  const isBinary = isUnread ? !/^text\/|json|xml/iu.test(type) : /[\u0000-\u0008\u000e-\u001f\ufffd]/u.test(text);
  const format = binaryFormat(type, bytes);
  if (isBinary || format) return { length, kind: "bytes", label: format ?? (type !== "application/octet-stream" && type), isHash: false };
  const kind = /^-?\d+(?:\.\d+)?$/u.test(text) ? "number" : isJsonType(type) ? "json" : "text";
  return isUnread ? { length, kind, label: type } : { length, kind, text, isHash: type === "application/json" && /^ ?\{/u.test(text) };
}

/** What the page says of a value; null where that is too little. Most large values with a type are not read for their beginning. */
function fromPage({ size, preview, encoding, content_type: type }) {
  if (size === undefined || (preview === undefined && (!type || kindOf(type) || (type === "application/json" && size <= JSON_BYTES_MAX)))) return null;
  return described(size, encoding ? fromBase64(preview) : new TextEncoder().encode(preview), type);
}

async function readPreview({ key, content_type: type }) {
  const { length, bytes } = await (kindOf(type) ? readListed(key) : api.beginning(key));
  return described(length, bytes, type);
}

/** `{length, kind, text, label, picture}` of an entry's value; empty until it is known. */
export function usePreview(entry) {
  const { key, revision, content_type: type } = entry;
  const known = useMemo(() => fromPage(entry), [entry]);
  const isFinal = known && !mayBePagedHash({ ...known, type });
  const loaded = useLoaded(!isFinal && `${revision} ${key}`, async () => {
    const preview = known ?? await readPreview(entry);
    const fields = await countPagedFields(key, { ...preview, type });
    return fields ? { kind: "hash", length: preview.length, summary: lengthInWords({ kind: "hash", length: fields }) } : preview;
  });
  return isFinal ? known : loaded ?? known ?? {};
}

/** The URL of a small picture, once it is read. */
export function useThumbnail({ key, revision }, { picture, length }) {
  const blob = useLoaded(picture && length <= THUMBNAIL_BYTES_MAX && `picture ${revision} ${key}`, async () => {
    const { bytes } = await api.read(key, { most: THUMBNAIL_BYTES_MAX });
    return bytes && new Blob([bytes], { type: picture });
  });
  const url = useMemo(() => blob && URL.createObjectURL(blob), [blob]);
  useEffect(() => () => url && URL.revokeObjectURL(url), [url]);
  return url;
}
