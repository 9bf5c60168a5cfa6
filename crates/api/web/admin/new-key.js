// The form for a new key.

import * as api from "./api.js";
import { resolveConflict } from "./conflict.js";
import { attempt, tell } from "./dialogs.js";
import { Editor } from "./editor.js";
import { announce } from "./feed.js";
import { Icon } from "./icons.js";
import { isJson } from "./json.js";
import { go, link } from "./place.js";
import { ESCAPED_NAME_CHARS_MAX, escapeName, unescapeName } from "./redis/escapes.js";
import { forgetUnsaved, useUnsaved } from "./unsaved.js";
import { seconds } from "./value-facts.js";
import { html, useEffect, useRef, useState } from "./preact.js";

/** What looks like a document is stored as one, unless another type is given; a text has none. */
const typeOf = (text) => (/^\s*[{[]/u.test(text) && isJson(text) ? "application/json" : "");

async function create(key, text, given, expiry) {
  const ttl = expiry.trim() ? seconds(expiry) : null;
  if (expiry.trim() && !ttl) throw new Error(`"${expiry}" is not a duration. Use a value such as 30 s, 15 min, 12 h or 7 days.`);
  const write = (value, revision) => api.write(key, value, { type: given || typeOf(value), ttl, revision });
  const saved = await resolveConflict({ key, mine: text, revision: 0 }, write);
  if (!saved) return;
  forgetUnsaved();
  if (saved !== "theirs") {
    announce([{ type: "put", ...saved }]);
    tell("Saved.");
  }
  go({ key });
}

export function NewKey({ prefix }) {
  const [[key, text, type, expiry], set] = useState([escapeName(prefix), "", "", ""]);
  const name = useRef();
  const change = (at) => (value) => set((fields) => fields.with(at, value));
  const field = (at) => (event) => change(at)(event.target.value);
  useEffect(() => {
    name.current.focus();
    name.current.setSelectionRange(key.length, key.length);
  }, []);
  useUnsaved(text !== "");
  const submit = (event) => {
    event.preventDefault();
    attempt(() => create(unescapeName(key), text, type.trim(), expiry));
  };
  return html`<section id="value" class="value" aria-labelledby="value-title">
    <header>
      <h2 id="value-title" class="plain">New key</h2>
      <a class="icon" id="close" href=${link({ key: null })} aria-label="Close"><${Icon} name="close" /></a>
    </header>
    <form onSubmit=${submit}>
      <label for="key">Key</label>
      <input id="key" class="code" ref=${name} required maxlength=${ESCAPED_NAME_CHARS_MAX} value=${key} onInput=${field(0)} spellcheck=${false} autocomplete="off" />
      <label for="text">Value</label>
      <${Editor} id="text" value=${text} onInput=${change(1)} isJson=${/^\s*[{[]/u.test(text)} isStrict=${type.includes("json")} />
      <div class="columns">
        <div>
          <label for="type">Type</label>
          <input id="type" value=${type} onInput=${field(2)} placeholder=${typeOf(text) || "text"} maxlength="255" spellcheck=${false} />
        </div>
        <div>
          <label for="ttl">Expires after</label>
          <input id="ttl" value=${expiry} onInput=${field(3)} placeholder="never" title="30 s, 15 min, 12 h, 7 days" />
        </div>
      </div>
      <div class="actions"><a class="button" id="cancel" href=${link({ key: null })}>Cancel</a><button class="filled" id="save">Create</button></div>
    </form>
  </section>`;
}
