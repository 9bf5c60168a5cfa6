// The form for a new key.

import { attempt } from "./dialogs.js";
import { Draft, handedOver } from "./editing/draft.js";
import { parseTtl } from "./editing/durations.js";
import { Editor } from "./editor.js";
import { Icon } from "./icons.js";
import { isJson } from "./json.js";
import { isJsonType } from "./media-types.js";
import { go, link } from "./place.js";
import { ESCAPED_NAME_CHARS_MAX, escapeName, unescapeName } from "./redis/escapes.js";
import { useShared } from "./shared.js";
import { DRAFT_STATES, onSaveKeys, useUnsaved } from "./unsaved.js";
import { html, useLayoutEffect, useRef, useState } from "./preact.js";

/** What looks like a document is stored as one, unless another type is given; a text has none. */
const typeOf = (text) => (/^\s*[{[]/u.test(text) && isJson(text) ? "application/json" : "");

async function create(draft, form, { key, type, expiry }) {
  const ttl = expiry.trim() ? parseTtl(expiry).seconds : null;
  const outcome = await draft.save({ key, ttl, typeOf: (text) => type || typeOf(text) });
  if (!["saved", "discarded"].includes(outcome) || !form.isConnected) return;
  if (draft.base && (draft.state === "edited" || document.activeElement.id === "text")) handedOver.set(key, draft);
  go({ key }, { asks: false });
}

export function NewKey({ prefix }) {
  const [[key, type, expiry], set] = useState([escapeName(prefix), "", ""]);
  const [draft] = useState(() => new Draft(null));
  const name = useRef();
  const field = (at) => ({ target: { value } }) => set((fields) => fields.with(at, value));
  useShared(draft.changes);
  useLayoutEffect(() => {
    name.current.focus();
    name.current.setSelectionRange(key.length, key.length);
  }, []);
  useUnsaved(draft.state !== "unchanged", draft);
  const { text } = draft;
  // The draft belongs to one key as soon as that key may exist.
  const isSent = ["saving", "unconfirmed"].includes(draft.state) || draft.base !== null;
  const submit = (event) => {
    event.preventDefault();
    attempt(() => create(draft, name.current.form, { key: unescapeName(key), type: type.trim(), expiry }));
  };
  return html`<section id="value" class="value" aria-labelledby="value-title" onKeyDown=${onSaveKeys(() => name.current.form.requestSubmit())}>
    <header>
      <h2 id="value-title" class="plain">New key</h2>
      <a class="icon" id="close" href=${link({ key: null })} aria-label="Close"><${Icon} name="close" /></a>
    </header>
    <form onSubmit=${submit}>
      <label for="key">Key</label>
      <input id="key" class="code" ref=${name} required maxlength=${ESCAPED_NAME_CHARS_MAX} value=${key} onInput=${field(0)}
        readOnly=${isSent} spellcheck=${false} autocomplete="off" />
      <label for="text">Value</label>
      <${Editor} id="text" value=${text} caret=${draft.caret} onInput=${(typed, caret) => draft.edit(typed, caret)}
        isJson=${/^\s*[{[]/u.test(text)} isStrict=${isJsonType(type.trim())} />
      <div class="columns">
        <div>
          <label for="type">Type</label>
          <input id="type" value=${type} onInput=${field(1)} readOnly=${isSent} placeholder=${typeOf(text) || "optional, such as text/plain"} maxlength="255" spellcheck=${false} />
        </div>
        <div>
          <label for="ttl">Expires after</label>
          <input id="ttl" value=${expiry} onInput=${field(2)} readOnly=${isSent} placeholder="never" title="30 s, 15 min, 12 h, 7 days" />
        </div>
      </div>
      <div class="actions">
        ${isSent && html`<span class="quiet" id="draft-state">${DRAFT_STATES[draft.state]}</span>`}
        <a class="button" id="cancel" href=${link({ key: null })}>Cancel</a><button class="filled" id="save">Create</button>
      </div>
    </form>
  </section>`;
}
