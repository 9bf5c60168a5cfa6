// How a stored text is shown in the editor, and what is stored of it again: what was not changed there stays as it was, byte for byte.

import { isJson, laidOut, onOneLine } from "./json.js";
import { isJsonType } from "./media-types.js";
import { escapeJson, unescapeJson } from "./redis/escapes.js";

/**
 * The text to edit: `shown`, whether it is a JSON `document`, and `stored`, which gives what to store of an edited text; null where no text
 * area can hold it. If a JSON document `hasBytes`, as a Redis hash can, they are shown and edited as escapes.
 */
export function editable(text, type) {
  const form = plainForm(text, type);
  const shown = form?.document && escapeJson(form.shown);
  if (!shown || shown === form.shown || !isJson(text)) return form;
  return { ...form, shown, hasBytes: true, stored: (edited) => form.stored(unescapeJson(edited)) };
}

function plainForm(text, type) {
  const isDocument = isJsonType(type);
  if ((isDocument || /^\s*[{[]/u.test(text)) && !text.includes("\n") && isJson(text)) {
    const shown = laidOut(text);
    // A document that a program stored on one line stays on one line.
    const stored = (edited) => (isJson(edited) ? onOneLine(edited, text) : edited);
    if (isDocument || stored(shown) === text) return { shown, document: true, stored };
  }
  // A text area has one kind of line break: where a text has two, saving would change it.
  const isWindows = text.includes("\r\n");
  const stored = (edited) => (isWindows ? edited.replaceAll("\n", "\r\n") : edited);
  const shown = isWindows ? text.replaceAll("\r\n", "\n") : text;
  if (shown.includes("\r") || stored(shown) !== text) return null;
  return { shown, document: isDocument, stored };
}
