// What is known of a value beside its bytes, on one line; the time to live can be changed there.

import { may } from "./access.js";
import * as api from "./api.js";
import { lengthInWords } from "./collections/heads.js";
import { ask, attempt, tell } from "./dialogs.js";
import { formatTtl, parseTtl } from "./editing/durations.js";
import { announce } from "./feed.js";
import { described } from "./previews.js";
import { typeLabel } from "./redis/value-types.js";
import { ago, counted, exact, size, timeLeft } from "./words.js";
import { html, useEffect, useState } from "./preact.js";

/** The type is named from the start of the value, as it is in the list. */
const TYPE_BYTES = 200;

async function changeExpiry({ about }, rebase) {
  const current = about.expires_at ? formatTtl(timeLeft(about.expires_at)) : "";
  const parse = (text) => (text.trim() ? parseTtl(text) : null);
  const typed = await ask({
    title: "Change the expiry",
    text: current ? `The key currently expires in ${current}.` : "The key currently has no expiry.",
    field: { label: "TTL (leave empty for no expiry)", value: current, placeholder: "30 s, 15 min, 12 h, 7 days", optional: true, check: parse, cancelsIfUntouched: true },
    ok: "Set",
  });
  if (typed === null) return;
  const ttl = parse(typed);
  const { value: _, ...changed } = await api.expire(about.key, ttl?.seconds ?? null);
  // If no other write came in between, text that was typed during the request does not conflict with this change.
  if (changed.version === about.version + 1 && changed.created_at === about.created_at) rebase(about.revision, changed.revision);
  announce([{ type: "put", ...changed }]);
  tell(ttl ? `The key expires in ${ttl.words}.` : "The key never expires.");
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
export function Facts({ entry, isUnsaved, rebase }) {
  const { about, collection } = entry;
  const length = collection?.bytes ?? entry.length;
  const hash = entry.fields ? { kind: "hash", length: entry.fields } : null;
  const canWrite = may("write", about.key);
  const type = typeLabel(collection ?? hash ?? described(length, entry.bytes?.subarray(0, TYPE_BYTES) ?? new Uint8Array(), about.content_type));
  const mediaType = about.content_type ?? (entry.picture && `${entry.picture} (detected)`);
  useClock();
  const expiry = about.expires_at ? `expires in ${formatTtl(timeLeft(about.expires_at))}` : "never expires";
  return html`<p class="facts">
    <span id="value-type" title=${type.hint ?? about.content_type}>${type.name}</span>
    ${(collection ?? hash) && html`<span>${lengthInWords(collection ?? hash)}</span>`}
    <span id="value-size" title=${counted(length, "byte")}>${size(length)} ${sizeScope(collection)}</span>
    ${collection?.lastId && html`<span>last ID ${collection.lastId}</span>`}
    ${collection?.groups > 0 && html`<span>${counted(collection.groups, "consumer group")}</span>`}
    ${!collection && mediaType && html`<span>${mediaType}</span>`}
    <span title=${`Revision ${about.revision}`}>version ${about.version}</span>
    <span title=${`Updated ${exact(about.updated_at)}\n\nCreated ${exact(about.created_at)}`}>updated ${ago(about.updated_at)}</span>
    <span title=${about.expires_at ? exact(about.expires_at) : null}>${canWrite && !isUnsaved
      ? html`<button type="button" class="plain" id="expiry" onClick=${() => attempt(() => changeExpiry(entry, rebase))}>${expiry}</button>`
      : expiry}</span>
  </p>`;
}
