// The lines of the list: a folder with its count, size and share, a key with its value's kind and beginning.

import { useCount } from "./counts.js";
import { attempt } from "./dialogs.js";
import { formatShortTtl } from "./editing/durations.js";
import { Icon } from "./icons.js";
import { link } from "./place.js";
import { usePreview, useThumbnail } from "./previews.js";
import { escapeName, withBytes } from "./redis/escapes.js";
import { typeLabel } from "./redis/value-types.js";
import { exact, keyCount, shortAgo, size, timeLeft, visible } from "./words.js";
import { html } from "./preact.js";

/** Long names, such as those of sessions, often differ only in their last characters, so those stay visible. */
const LONG_NAME_END = /(?<=.{12}[!-~])[!-~]{8}$/u;

/** A name below the prefix, with what was searched for marked. */
function Name({ name, prefix, query: { contains } }) {
  const shown = (name.startsWith(prefix) && name.slice(prefix.length)) || name;
  const { 0: end, index } = LONG_NAME_END.exec(shown) ?? {};
  if (!end || (contains && shown.indexOf(contains) + contains.length > index)) return marked(shown, contains);
  return html`<span class="name-start">${marked(shown.slice(0, index), contains)}</span>${end}`;
}

function marked(shown, contains) {
  const at = contains ? shown.indexOf(contains) : -1;
  if (at < 0) return visible(shown);
  const end = at + contains.length;
  return [withBytes(shown.slice(0, at)), html`<mark>${withBytes(shown.slice(at, end))}</mark>`, withBytes(shown.slice(end))];
}

const Row = ({ at, kind, isCurrent, children }) =>
  html`<div role="row" class=${`row ${kind}`} aria-rowindex=${at + 2} aria-current=${isCurrent ? "true" : undefined}
    style=${{ top: `calc(${at} * var(--row))` }}>${children}</div>`;

/** A folder's part of the bytes of the folder around it, once both are counted. */
function Share({ count, whole }) {
  if (count?.state !== "exact" || whole?.state !== "exact" || !whole.total) return null;
  return html`<${Meter} part=${count.bytes} whole=${whole.bytes} />`;
}

/** Shows a share as a bar and a percentage. */
export function Meter({ part, whole }) {
  const percent = whole ? Math.min(100, (100 * part) / whole) : 0;
  const rounded = percent > 0 && percent < 1 ? "<1" : percent > 99 && percent < 100 ? ">99" : Math.round(percent);
  return html`<span class="meter" aria-hidden="true"><span style=${{ width: `${percent}%` }}></span></span><span class="percent">${rounded}%</span>`;
}

export function Folder({ at, name, model, tabIndex, whole }) {
  const count = useCount(name);
  return html`<${Row} at=${at} kind="folder">
    <span role="cell" class="sign"><${Icon} name="folder" /></span>
    <span role="cell" class="name"><a href=${link({ prefix: name })} title=${escapeName(name)} tabIndex=${tabIndex}><${Name} name=${name} ...${model} /></a></span>
    <span role="cell" class="type">folder</span>
    <span role="cell" class="amount"><span class="count">${keyCount(count)}</span><${Share} count=${count} whole=${whole} /></span>
    <span role="cell" class="size">${count && `${size(count.bytes)}${count.state === "exact" ? "" : "+"}`}</span>
  <//>`;
}

/** Keys follow the folders at once, however many more of those there are. */
export const MoreFolders = ({ at, model, tabIndex }) => html`<${Row} at=${at} kind="folder">
  <span role="cell" class="name">
    <button type="button" class="plain" id="more-folders" tabIndex=${tabIndex} onClick=${() => attempt(() => model.moreFolders())}>More folders…</button>
  </span>
<//>`;

export function Key({ at, entry, model, tabIndex, isCurrent, isSelected, select }) {
  const preview = usePreview(entry);
  const thumbnail = useThumbnail(entry, preview);
  const { length, text, kind, label, summary } = preview;
  const type = kind && typeLabel(preview);
  const { key, expires_at: expires, updated_at: updated } = entry;
  return html`<${Row} at=${at} kind="key" isCurrent=${isCurrent}>
    <span role="cell" class="check"><label>
      <input type="checkbox" tabIndex="-1" checked=${isSelected} aria-label=${`Select ${escapeName(key)}`} onClick=${(event) => select(key, event.shiftKey)} />
    </label></span>
    <span role="cell" class="sign" data-kind=${kind}>
      ${thumbnail ? html`<img src=${thumbnail} alt="" />` : kind && html`<${Icon} name=${kind} />`}
    </span>
    <span role="cell" class="name"><a href=${link({ key })} title=${escapeName(key)} tabIndex=${tabIndex}><${Name} name=${key} ...${model} /></a></span>
    <span role="cell" class="type" title=${type?.hint}>${type?.name}</span>
    <span role="cell" class="preview">${text ? withBytes(text) : label && html`<em>${label}</em>`}${summary && html`<span class="summary">${summary}</span>`}</span>
    <span role="cell" class="size">${length !== undefined && size(length)}</span>
    <span role="cell" class="expires" title=${expires && exact(expires)}>${expires && formatShortTtl(timeLeft(expires))}</span>
    <span role="cell" class="updated" title=${exact(updated)}>${shortAgo(updated)}</span>
  <//>`;
}
