// Somebody else was faster: both values side by side.

import * as api from "./api.js";
import { text } from "./bytes.js";
import { readStored } from "./collections/field-ttls.js";
import { KINDS, lengthInWords, parseHead } from "./collections/heads.js";
import { open } from "./dialogs.js";
import { REACTION_MS } from "./gestures.js";
import { mistake } from "./json.js";
import { isJsonType } from "./media-types.js";
import { maskEscapes } from "./redis/escapes.js";
import { useShared } from "./shared.js";
import { editable } from "./text.js";
import { visible } from "./words.js";
import { html, useEffect, useLayoutEffect, useMemo, useRef, useState } from "./preact.js";

/** The dialog interrupts the user, who may be about to click anywhere. So the choices that lose a value become available after a moment. */
function useIsNoticed() {
  const [isNoticed, setNoticed] = useState(false);
  useEffect(() => {
    const timer = setTimeout(setNoticed, REACTION_MS, true);
    return () => clearTimeout(timer);
  }, []);
  return isNoticed;
}

function findMistake({ text: typed, base }, typeOf) {
  if (!isJsonType(typeOf(typed))) return null;
  return mistake(base?.form.hasBytes ? maskEscapes(typed) : typed);
}

function Conflict({ title, name, note, theirs, draft, typeOf, close }) {
  const mine = useRef();
  const isNoticed = useIsNoticed();
  useShared(draft.changes);
  const wrong = useMemo(() => findMistake(draft, typeOf), [draft.text]);
  // The dialog can open while the user is typing.
  useLayoutEffect(() => { if (document.activeElement !== mine.current) mine.current.setSelectionRange(draft.caret, draft.caret); });
  return html`<form id="conflict" onSubmit=${(event) => event.preventDefault()}>
    <h2 id="dialog-title">${title}</h2>
    <p class="quiet" id="conflict-note"><code>${visible(name)}</code> ${note}</p>
    <div class="columns">
      <div><label for="theirs">Theirs</label><textarea id="theirs" readOnly spellcheck=${false} value=${theirs} /></div>
      <div><label for="mine">Mine</label><textarea id="mine" ref=${mine} autofocus spellcheck=${false} value=${draft.text} aria-invalid=${Boolean(wrong)}
        onInput=${({ target }) => draft.edit(target.value, target.selectionEnd)} /></div>
    </div>
    ${wrong && html`<p class="bad" id="conflict-mistake">Mine is not valid JSON. Line ${wrong.line}, column ${wrong.column}: ${wrong.message}</p>`}
    <div class="actions">
      <button type="button" value="cancel" onClick=${() => close(null)}>Continue editing</button>
      <button type="button" value="theirs" disabled=${!isNoticed} onClick=${() => close("theirs")}>Use their value</button>
      <button type="button" value="mine" class="danger" disabled=${!isNoticed || Boolean(wrong)} onClick=${() => close("mine")}>Overwrite with mine</button>
    </div>
  </form>`;
}

async function theirs(key) {
  const about = await api.head(key);
  if (!about) return { revision: 0, shown: "(the key was deleted)", note: "was deleted or has expired. Overwriting creates it without a TTL." };
  const { bytes, type } = await readStored(key);
  const head = parseHead(type, bytes);
  if (head?.hasFieldTtls) return { revision: about.revision, shown: `(a hash with ${lengthInWords(head)} and field TTLs, which overwriting deletes)` };
  if (head) return { revision: about.revision, shown: `(a ${KINDS[head.kind].name} with ${lengthInWords(head)}, which overwriting deletes)` };
  const found = text(bytes);
  const shown = found === null ? "(binary data)" : (editable(found, about.content_type)?.shown ?? found);
  return { revision: about.revision, shown, isText: found !== null, type: about.content_type };
}

/** Lets the user merge the stored value into a draft. `keep` is "mine", "theirs", or null to go on editing. `revision` is that of their value,
 * and `typeOf` returns the media type with which to overwrite it. */
export async function askAboutConflict({ key, typeOf: ownTypeOf }, draft) {
  const other = await theirs(key).catch((error) => {
    throw new Error(`Nothing was saved, because another client has changed this key. Its value could not be read: ${error.message}`, { cause: error });
  });
  const title = draft.base ? "Another client has changed this value" : "This key already exists";
  // An edit changes only the text, so it keeps a media type that the other client has set.
  const hasNewType = Boolean(draft.base && other.isText) && other.type !== draft.base.type;
  const note = hasNewType ? `now has ${other.type ? `the media type ${other.type}` : "no media type"}, which overwriting keeps.` : other.note;
  const typeOf = hasNewType ? () => other.type : ownTypeOf;
  const keep = await open(Conflict, { title, name: key, note, theirs: other.shown, draft, typeOf, width: "wide" });
  return { keep, revision: other.revision, typeOf };
}
