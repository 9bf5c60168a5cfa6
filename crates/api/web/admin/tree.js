// A JSON document as a tree that opens and closes. Parts are read as they are opened, so a large one costs little.

import { coloured, elements, members } from "./json.js";
import { withBytes } from "./redis/escapes.js";
import { html, useState } from "./preact.js";

const SHOWN = 200;

function Branch({ name, json, depth }) {
  const [isOpen, open] = useState(depth < 2);
  const label = name !== undefined && html`<span class="name">${withBytes(String(name))}</span>`;
  const isArray = json.startsWith("[");
  if (!isArray && !json.startsWith("{")) return html`<li>${label}<span class=${coloured(json)[0][0]}>${withBytes(json)}</span></li>`;
  const parts = isArray ? elements(json).map((part, at) => [at, part]) : [...members(json)];
  const sign = isArray ? `[${parts.length}]` : `{${parts.length}}`;
  return html`<li><details open=${isOpen} onToggle=${(event) => open(event.target.open)}>
    <summary>${label}<span class="quiet">${sign}</span></summary>
    ${isOpen && html`<ul>
      ${parts.slice(0, SHOWN).map(([part, value]) => html`<${Branch} key=${part} name=${part} json=${value} depth=${depth + 1} />`)}
      ${parts.length > SHOWN && html`<li class="quiet">… ${(parts.length - SHOWN).toLocaleString("en")} more</li>`}
    </ul>`}
  </details></li>`;
}

export const Tree = ({ json }) => html`<ul class="tree"><${Branch} json=${json.trim()} depth=${0} /></ul>`;
