// A text area with colours: it lies over the same text in colour, which also gives it its height.

import { coloured, mistake } from "./json.js";
import { maskEscapes } from "./redis/escapes.js";
import { html, useLayoutEffect, useMemo, useRef } from "./preact.js";

/** Longer texts are drawn without colours. */
const COLOURED_CHARS = 60_000;

/** Enter keeps the indent of the line, and adds one behind a bracket. */
function indent(event) {
  const { value, selectionStart: at } = event.target;
  const line = value.slice(value.lastIndexOf("\n", at - 1) + 1, at);
  const more = /[{[]\s*$/u.test(line) ? "  " : "";
  // The only way to write into a text area that can be undone.
  if (document.execCommand("insertText", false, `\n${/^\s*/u.exec(line)[0]}${more}`)) event.preventDefault();
}

function colours(text, isJson, wrong) {
  if (!isJson || text.length > COLOURED_CHARS) return text;
  const drawn = (part) => coloured(part).map(([kind, token]) => (kind ? html`<span class=${kind}>${token}</span>` : token));
  if (!wrong) return drawn(text);
  return [...drawn(text.slice(0, wrong.at)), html`<mark>${text[wrong.at] ?? " "}</mark>`, ...drawn(text.slice(wrong.at + 1))];
}

/** `isJson` says that it has to be a document; where it is none, the place of the first mistake stands below until it is mended. */
export function Editor({ id, label, value, caret = 0, onInput, isJson, isStrict = isJson, hasBytes, readOnly }) {
  const area = useRef();
  const wrong = useMemo(() => (isStrict && value.trim() ? mistake(hasBytes ? maskEscapes(value) : value) : null), [value, isStrict, hasBytes]);
  // After a merge in the conflict dialog, typing continues where it ended there.
  useLayoutEffect(() => { if (document.activeElement.closest("dialog")) area.current.setSelectionRange(caret, caret); }, [value]);
  const show = () => {
    area.current.focus();
    area.current.setSelectionRange(wrong.at, wrong.at);
  };
  return html`<div class="editor">
    <div class="paper">
      <pre aria-hidden="true">${useMemo(() => colours(value, isJson, wrong), [value, isJson, wrong])}${"\n"}</pre>
      <textarea id=${id} ref=${area} aria-label=${label} aria-invalid=${Boolean(wrong)} value=${value} readOnly=${readOnly} spellcheck=${false}
        autocomplete="off" autocapitalize="off" onInput=${(event) => onInput(event.target.value, event.target.selectionEnd)}
        onKeyDown=${(event) => { if (event.key === "Enter" && !event.ctrlKey && !event.metaKey && !event.shiftKey) indent(event); }} />
    </div>
    ${wrong && html`<button type="button" class="mistake" onClick=${show}>Line ${wrong.line}, column ${wrong.column}: ${wrong.message}</button>`}
  </div>`;
}
