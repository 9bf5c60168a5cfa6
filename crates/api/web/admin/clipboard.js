// The clipboard. Browsers give its new form only to pages that came over TLS or from this machine; elsewhere the old one does.

import { tell } from "./dialogs.js";

function copyByCommand(text) {
  const area = document.createElement("textarea");
  area.value = text;
  (document.querySelector("dialog[open]") ?? document.body).append(area);
  area.select();
  const isCopied = document.execCommand("copy");
  area.remove();
  return isCopied;
}

export async function copy(text, what) {
  const isCopied = navigator.clipboard
    ? await navigator.clipboard.writeText(text).then(() => true, () => copyByCommand(text))
    : copyByCommand(text);
  if (isCopied) tell(`${what} copied.`);
  else tell("The browser denied access to the clipboard. Select the text and copy it manually.", true);
}
