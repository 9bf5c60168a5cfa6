// A menu behind a button. It closes after a choice, with Escape, and when something else is pressed.

import { Icon } from "./icons.js";
import { html, useEffect, useRef } from "./preact.js";

/** `items` are `{name, action, danger, id, beginsGroup}`; those that are false are left out. */
export function Menu({ id, label, items }) {
  const menu = useRef();
  const close = () => { menu.current.open = false; };
  const choose = (action) => {
    // A dialog can return the focus only to something that is still visible.
    menu.current.querySelector("summary").focus();
    close();
    action();
  };
  const shown = items.filter(Boolean);
  useEffect(() => {
    const outside = (event) => { if (!menu.current.contains(event.target)) close(); };
    document.addEventListener("click", outside);
    return () => document.removeEventListener("click", outside);
  }, []);
  const keys = (event) => {
    if (!menu.current.open || !["Escape", "ArrowDown", "ArrowUp"].includes(event.key)) return;
    event.preventDefault();
    event.stopPropagation();
    const buttons = [...menu.current.querySelectorAll("summary, button")];
    const at = buttons.indexOf(document.activeElement);
    const to = { Escape: 0, ArrowDown: at + 1, ArrowUp: at - 1 }[event.key];
    buttons.at(to % buttons.length).focus();
    if (event.key === "Escape") close();
  };
  return html`<details class="menu" id=${id} ref=${menu} hidden=${!shown.length} onKeyDown=${keys}>
    <summary class="icon" aria-label=${label} title=${label}><${Icon} name="more" /></summary>
    <div>${shown.map(({ name, action, danger, id: item, beginsGroup }) => html`
      ${beginsGroup && html`<hr />`}<button type="button" id=${item} class=${danger && "danger"} onClick=${() => choose(action)}>${name}</button>`)}</div>
  </details>`;
}
