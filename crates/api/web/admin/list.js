// The list of folders and keys. Only the lines in view are in the page, so its length does not matter.

import { attempt } from "./dialogs.js";
import { useDrop } from "./drop.js";
import { withBytes } from "./redis/escapes.js";
import { Folder, Key, MoreFolders } from "./rows.js";
import { useClock } from "./value-facts.js";
import { counted } from "./words.js";
import { html, useEffect, useLayoutEffect, useRef, useState } from "./preact.js";

/** The height of a line. In a narrow list it has two lines of text, and room for a finger. */
const ROW = 36;
const NARROW_ROW = 52;
const NARROW_BELOW = 560;
/** Lines beyond the edge that are drawn too, and before the end of which the next page is read. */
const SPARE = 12;

/** The last line: what the list still waits for. */
function Tail({ model }) {
  const { isLoading, error, next, search, query, entries, folders } = model;
  const again = (name) => html`<button type="button" id="more" onClick=${() => model.more()}>${name}</button>`;
  if (error) return html`<p class="tail">${error.message} ${again("Try again")}</p>`;
  if (search && next !== null) return html`<p class="tail">${isLoading ? "Searching…" : again("Continue search")}</p>`;
  if (isLoading) return html`<p class="tail slow">Loading…</p>`;
  if (model.roots) return html`<p class="tail">${folders.length ? "This token can read only these folders." : "This token has no read permission."}</p>`;
  if (model.isTrimmed) {
    return html`<p class="tail">These are the newest ${counted(entries.length, "key")}. Sort by name to see older keys.</p>`;
  }
  if (!search || entries.length || folders.length) return null;
  const hint = (query.isPattern || /[?[]/u.test(search)) && html`<br /><span class="quiet">
    A pattern must match the whole name after the current folder, and its only wildcard is <code>*</code>.</span>`;
  const text = html`<code>${withBytes(search)}</code>`;
  return html`<p class="empty">No key here ${query.isPattern ? html`matches ${text}` : html`has ${text} in its name`}.${hint}</p>`;
}

/** The lines in view, as the list is scrolled and resized. */
function useWindow(frame) {
  const [view, look] = useState({ top: 0, height: 800, isNarrow: false });
  const measure = () => {
    const { scrollTop: top, clientHeight: height, offsetWidth: width } = frame.current;
    // A list that a value hides keeps its form, and so its place.
    if (width) look({ top, height, isNarrow: width < NARROW_BELOW });
  };
  useLayoutEffect(() => {
    const watcher = new ResizeObserver(measure);
    watcher.observe(frame.current);
    frame.current.addEventListener("scroll", measure, { passive: true });
    return () => watcher.disconnect();
  }, []);
  const { top, height, isNarrow } = view;
  const row = isNarrow ? NARROW_ROW : ROW;
  // The first line in view stays there as lines get another height.
  const rowBefore = useRef(row);
  useLayoutEffect(() => {
    frame.current.scrollTop = (top * row) / rowBefore.current;
    rowBefore.current = row;
  }, [row]);
  return { from: Math.floor(top / row) - SPARE, to: Math.ceil((top + height) / row) + SPARE, page: Math.floor(height / row) - 2, row, isNarrow, measure };
}

/** Moves in the list by keys. The line that has the focus stays in the page wherever it is scrolled to. */
function useSteps(frame, length, { page, row: height, measure }) {
  const [active, activate] = useState(0);
  /** Whether a line is to have the focus: one that is moved in the page loses it, and gets it back. */
  const holds = useRef(false);
  useLayoutEffect(() => {
    const row = document.activeElement.closest("#list [aria-rowindex]");
    if (!holds.current || (row ? row.getAttribute("aria-rowindex") === String(active + 2) : document.activeElement !== document.body)) return;
    frame.current.querySelector(`[aria-rowindex="${active + 2}"] :is(a, .name button)`)?.focus({ preventScroll: true });
  });
  const to = (at) => {
    const next = Math.max(0, Math.min(length - 1, at));
    holds.current = true;
    activate(next);
    const { scrollTop, clientHeight } = frame.current;
    // The head of the table covers the first line.
    if (next * height < scrollTop) frame.current.scrollTop = next * height;
    else if ((next + 2) * height > scrollTop + clientHeight) frame.current.scrollTop = (next + 2) * height - clientHeight;
    measure();
  };
  const keys = (event) => {
    const step = { ArrowDown: 1, ArrowUp: -1, PageDown: page, PageUp: -page, Home: -Infinity, End: Infinity }[event.key];
    if (!step || !event.target.closest("[aria-rowindex]") || event.ctrlKey || event.altKey || event.metaKey) return;
    event.preventDefault();
    if (step === -1 && active === 0) document.getElementById("search").focus();
    else to(active + step);
  };
  const focused = (event) => {
    const row = event.target.closest("[aria-rowindex]");
    if (!row) return;
    holds.current = true;
    activate(Number(row.getAttribute("aria-rowindex")) - 2);
  };
  const left = (event) => { if (event.relatedTarget) holds.current = frame.current.contains(event.relatedTarget); };
  return { active: Math.min(active, length - 1), keys, focused, left };
}

export function List({ model, current, selection, store, whole }) {
  const frame = useRef();
  const view = useWindow(frame);
  const drop = useDrop(store);
  useClock();
  const { folders, entries } = model;
  const isCut = model.nextFolder ? 1 : 0;
  const length = folders.length + isCut + entries.length;
  const steps = useSteps(frame, length, view);
  useEffect(() => { frame.current.scrollTop = 0; }, [model.prefix, model.isDatabaseZero, model.search, model.order]);
  useEffect(() => {
    // A search or a sort that was long enough goes on when it is asked to.
    if (view.to < length || model.isLoading || model.error || model.search) return;
    if (model.next !== null && model.order !== "newest") model.more();
    else if (!entries.length && model.nextFolder) attempt(() => model.moreFolders());
  });

  const lines = [];
  const draw = (at) => {
    const same = { at, model, tabIndex: at === steps.active ? 0 : -1 };
    if (at < folders.length) return html`<${Folder} key=${folders[at]} name=${folders[at]} whole=${whole} ...${same} />`;
    if (at < folders.length + isCut) return html`<${MoreFolders} key="more" ...${same} />`;
    const entry = entries[at - folders.length - isCut];
    return html`<${Key} key=${`k${entry.key}`} entry=${entry} ...${same} isCurrent=${entry.key === current}
      isSelected=${selection.has(entry.key)} select=${selection.select} />`;
  };
  if (steps.active >= 0 && steps.active < view.from) lines.push(draw(steps.active));
  for (let at = Math.max(0, view.from); at < Math.min(length, view.to); at += 1) lines.push(draw(at));
  if (steps.active >= view.to) lines.push(draw(steps.active));

  const space = (event) => {
    if (event.key !== " " || !event.target.matches(".key a")) return steps.keys(event);
    event.preventDefault();
    return selection.select(entries[steps.active - folders.length - isCut].key, event.shiftKey);
  };
  return html`<div id="list" class=${`list ${drop.isOver ? "over" : ""} ${view.isNarrow ? "narrow" : ""}`} style=${{ "--row": `${view.row}px` }}
      ref=${frame} role="table" aria-label="Folders and keys"
      aria-rowcount=${length + 1} onKeyDown=${space} onfocusin=${steps.focused} onfocusout=${steps.left} ...${store && drop.events}>
    <div role="row" class="head" aria-rowindex="1">
      <span role="columnheader" class="check"></span><span role="columnheader" class="sign"></span><span role="columnheader" class="name">Key</span>
      <span role="columnheader" class="type">Type</span><span role="columnheader" class="preview">Value</span><span role="columnheader" class="size">Size</span>
      <span role="columnheader" class="expires">Expires in</span><span role="columnheader" class="updated">Updated</span>
    </div>
    <div role="rowgroup" class="lines" style=${{ height: `${length * view.row}px` }}>${lines}</div>
    <${Tail} model=${model} />
  </div>`;
}
