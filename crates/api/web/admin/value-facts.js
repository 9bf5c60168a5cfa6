// What is known of a value beside its bytes, on one line; the time to live can be changed there.

import { may } from "./access.js";
import * as api from "./api.js";
import { lengthInWords } from "./collections/heads.js";
import { ask, attempt, tell } from "./dialogs.js";
import { announce } from "./feed.js";
import { described } from "./previews.js";
import { typeLabel } from "./redis/value-types.js";
import { ago, counted, duration, exact, size, timeLeft } from "./words.js";
import { html, useEffect, useState } from "./preact.js";

/** The type is named from the start of the value, as it is in the list. */
const TYPE_BYTES = 200;
const UNITS = { s: 1, m: 60, h: 3600, d: 86_400 };

/** Seconds from "90", "90s", "15m", "1.5 h" or "7 days"; null where it is none of them. */
export function seconds(text) {
  const found = /^\s*(\d+(?:\.\d+)?)\s*([smhd]?)[a-z]*\s*$/iu.exec(text);
  return found && Math.max(1, Math.round(Number(found[1]) * UNITS[found[2].toLowerCase() || "s"]));
}

async function changeExpiry({ about }) {
  const typed = await ask({
    title: "Change the expiry",
    text: about.expires_at ? `The key currently expires in ${duration(timeLeft(about.expires_at))}.` : "The key currently has no expiry.",
    field: { label: "TTL (leave empty for no expiry)", placeholder: "30 s, 15 min, 12 h, 7 days", optional: true },
    ok: "Set",
  });
  if (typed === null) return;
  const ttl = typed.trim() ? seconds(typed) : null;
  if (typed.trim() && !ttl) throw new Error(`"${typed}" is not a duration. Use a value such as 30 s, 15 min, 12 h or 7 days.`);
  const { value: _, ...changed } = await api.expire(about.key, ttl);
  announce([{ type: "put", ...changed }]);
  tell(ttl ? `The key expires in ${duration(ttl)}.` : "The key never expires.");
}

/** Draws again now and then: the times are relative. */
export function useClock() {
  const [, tick] = useState(0);
  useEffect(() => {
    const timer = setInterval(() => { if (!document.hidden) tick((times) => times + 1); }, 10_000);
    return () => clearInterval(timer);
  }, []);
}

/**
 * Says what the size of a value covers, because the Overview page measures the same key differently.
 * @param {import("./collections/heads.js").Head | null | undefined} collection
 * @returns {string}
 */
function sizeScope(collection) {
  if (!collection) return "without the key name";

  // A hash records the size of its JSON form. A head that records no size contains the elements as JSON.
  const isJson = collection.kind === "hash" || collection.bytes === undefined;
  return isJson ? "as JSON, without the key name" : "of elements, without the key name";
}

/** While something is unsaved the time to live stays: a change would be one of somebody else to what is typed. */
export function Facts({ entry, isUnsaved }) {
  const { about, collection } = entry;
  const length = collection?.bytes ?? entry.length;
  const canWrite = may("write", about.key);
  const type = typeLabel(collection ?? described(length, entry.bytes?.subarray(0, TYPE_BYTES) ?? new Uint8Array(), about.content_type));
  const mediaType = about.content_type ?? (entry.picture && `${entry.picture} (detected)`);
  useClock();
  const expiry = about.expires_at ? `expires in ${duration(timeLeft(about.expires_at))}` : "never expires";
  return html`<p class="facts">
    <span id="value-type" title=${type.hint ?? about.content_type}>${type.name}</span>
    ${collection && html`<span>${lengthInWords(collection)}</span>`}
    <span id="value-size" title=${counted(length, "byte")}>${size(length)} ${sizeScope(collection)}</span>
    ${collection?.lastId && html`<span>last ID ${collection.lastId}</span>`}
    ${collection?.groups > 0 && html`<span>${counted(collection.groups, "consumer group")}</span>`}
    ${!collection && mediaType && html`<span>${mediaType}</span>`}
    <span title=${`Revision ${about.revision}`}>version ${about.version}</span>
    <span title=${`Updated ${exact(about.updated_at)}\n\nCreated ${exact(about.created_at)}`}>updated ${ago(about.updated_at)}</span>
    <span title=${about.expires_at ? exact(about.expires_at) : null}>${canWrite && !isUnsaved
      ? html`<button type="button" class="plain" id="expiry" onClick=${() => attempt(() => changeExpiry(entry))}>${expiry}</button>`
      : expiry}</span>
  </p>`;
}
