// Somebody else was faster: both values side by side.

import * as api from "./api.js";
import { text } from "./bytes.js";
import { readStored } from "./collections/field-ttls.js";
import { KINDS, lengthInWords, parseHead } from "./collections/heads.js";
import { open } from "./dialogs.js";
import { editable } from "./text.js";
import { html, useState } from "./preact.js";

function Conflict({ title, theirs, mine, close }) {
  const [typed, type] = useState(mine);
  return html`<form id="conflict" onSubmit=${(event) => event.preventDefault()}>
    <h2 id="dialog-title">${title}</h2>
    <div class="columns">
      <div><label for="theirs">Theirs</label><textarea id="theirs" readOnly spellcheck=${false} value=${theirs} /></div>
      <div><label for="mine">Mine</label><textarea id="mine" autofocus spellcheck=${false} value=${typed} onInput=${(event) => type(event.target.value)} /></div>
    </div>
    <div class="actions">
      <button type="button" value="cancel" onClick=${() => close(null)}>Continue editing</button>
      <button type="button" value="theirs" onClick=${() => close({ keep: "theirs" })}>Use their value</button>
      <button type="button" value="mine" class="danger" onClick=${() => close({ keep: "mine", text: typed })}>Overwrite with mine</button>
    </div>
  </form>`;
}

async function theirs(key) {
  const about = await api.head(key);
  if (!about) return { revision: 0, shown: "(the key was deleted)" };
  const { bytes, type } = await readStored(key);
  const head = parseHead(type, bytes);
  if (head?.hasFieldTtls) return { revision: about.revision, shown: `(a hash with ${lengthInWords(head)} and field TTLs, which overwriting deletes)` };
  if (head) return { revision: about.revision, shown: `(a ${KINDS[head.kind].name} with ${lengthInWords(head)}, which overwriting deletes)` };
  const found = text(bytes);
  const shown = found === null ? "(binary data)" : (editable(found, about.content_type)?.shown ?? found);
  return { revision: about.revision, shown };
}

/** Writes by `write(text, revision)`, and asks where the key has another revision. Gives the entry, "theirs", or null to go on editing. */
export async function resolveConflict({ mine, revision, key }, write) {
  try {
    return await write(mine, revision);
  } catch (error) {
    if (error.status !== 412) throw error;
  }
  const other = await theirs(key);
  const title = revision ? "Another client has changed this value" : "This key already exists";
  const choice = await open(Conflict, { title, theirs: other.shown, mine, width: "wide" });
  if (choice?.keep !== "mine") return choice?.keep ?? null;
  return resolveConflict({ key, mine: choice.text, revision: other.revision }, write);
}
