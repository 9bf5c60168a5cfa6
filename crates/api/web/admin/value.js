// A key's value: shown as it is edited, with what is known of it and what can be done with it.

import { may } from "./access.js";
import * as bytes from "./bytes.js";
import { Elements } from "./collections/table.js";
import { attempt } from "./dialogs.js";
import { useDrop } from "./drop.js";
import { handedOver } from "./editing/draft.js";
import { Editor } from "./editor.js";
import { useEntry } from "./entry.js";
import { Icon } from "./icons.js";
import { isJsonType } from "./media-types.js";
import { go, link } from "./place.js";
import { Tree } from "./tree.js";
import { DRAFT_STATES, onSaveKeys, useUnsaved } from "./unsaved.js";
import { KeyActions, replace } from "./value-actions.js";
import { Facts } from "./value-facts.js";
import { visible } from "./words.js";
import { html, useEffect, useLayoutEffect, useRef, useState } from "./preact.js";

function Picture({ entry }) {
  const image = useRef();
  useEffect(() => {
    const url = URL.createObjectURL(new Blob([entry.bytes], { type: entry.picture }));
    image.current.src = url;
    return () => URL.revokeObjectURL(url);
  }, [entry]);
  return html`<div class="picture"><img ref=${image} alt="The stored image" /></div>`;
}

function Forms({ forms, chosen, choose }) {
  if (forms.length < 2) return null;
  return html`<div class="forms" role="group" aria-label="Shown as">
    ${forms.map((form) => html`<button type="button" aria-pressed=${form === chosen} onClick=${() => choose(form)}>${form}</button>`)}
  </div>`;
}

/** Saves a draft. If the user has left its key and then chooses to go on editing after a conflict, this returns to the key. */
async function save(draft, key) {
  let outcome;
  try {
    outcome = await draft.save({ key, ttl: "keep", typeOf: () => draft.base.type });
  } finally {
    const hasLeft = handedOver.get(key) === draft;
    if (hasLeft && outcome === "canceled") go({ key });
    else if (hasLeft && outcome !== "queued") handedOver.delete(key);
  }
}

export function Value({ name, isInFeed }) {
  const { entry, error, draft, isUnsaved, isLocked, type, read, change, rebase } = useEntry(name, isInFeed);
  const [chosen, choose] = useState(null);
  const canWrite = may("write", name);
  const drop = useDrop((file) => attempt(() => change(() => replace(name, entry?.about, file))));
  const panel = useRef();
  useUnsaved(isUnsaved, draft);
  useLayoutEffect(() => {
    // Only a draft that was handed over has its editor at once, and then its user is still typing.
    const editor = panel.current.querySelector("#text");
    editor?.setSelectionRange(draft.caret, draft.caret);
    (editor ?? panel.current).focus({ preventScroll: true });
  }, []);

  const form = entry?.forms?.includes(chosen) ? chosen : entry?.forms?.[0];
  const hasEditor = ["JSON", "Text"].includes(form) || isUnsaved || Boolean(draft && !entry);
  const edited = draft?.base.form;
  const submit = (event) => {
    event?.preventDefault();
    if (!draft || draft.state === "unchanged") return;
    const mistake = panel.current.querySelector(".mistake");
    if (mistake) {
      mistake.click();
      return;
    }

    // A click on Save must not take the keyboard from the editor.
    panel.current.querySelector("#text")?.focus({ preventScroll: true });
    attempt(() => save(draft, name));
  };

  return html`<section id="value" class=${drop.isOver ? "value over" : "value"} aria-labelledby="value-title" tabindex="-1" ref=${panel}
      onKeyDown=${onSaveKeys(submit)} ...${canWrite && drop.events}>
    <header>
      <h2 id="value-title">${visible(name)}</h2>
      <${KeyActions} name=${name} entry=${entry} change=${change} />
      <a class="icon" id="close" href=${link({ key: null })} aria-label="Close" title="Close (Esc)"><${Icon} name="close" /></a>
    </header>
    ${error && html`<p class="empty">${error.message} <button type="button" onClick=${() => read()}>Try again</button></p>`}
    ${!error && entry === null && !draft && html`<p class="empty quiet">Loading…</p>`}
    ${entry?.isGone && html`<p class="empty">This key no longer exists.</p>`}
    ${entry?.about && html`
      <${Facts} entry=${entry} isUnsaved=${isUnsaved} rebase=${rebase} />
      ${entry.collection && html`<${Elements} key=${entry.collection.kind} name=${name} revision=${entry.revision} hasFieldTtls=${entry.collection.hasFieldTtls} />`}
      <div class="modes" hidden=${Boolean(entry.collection)}>
        <${Forms} forms=${entry.forms} chosen=${form} choose=${choose} />
        ${!canWrite && html`<span class="quiet" id="read-only"><${Icon} name="lock" />Read only</span>`}
        ${canWrite && entry.form && ["JSON", "Text"].includes(form) && !isUnsaved && html`
          <button type="button" id="edit" onClick=${() => panel.current.querySelector("#text").focus()}><${Icon} name="edit" />Edit</button>`}
      </div>
      ${!entry.bytes && html`<p class="empty">The value is large. <button type="button" onClick=${() => { choose("JSON"); read(Infinity); }}>
        ${entry.fields ? "Show it as JSON" : "Show it"}</button></p>`}
      ${form === "Table" && html`<${Elements} name=${name} revision=${entry.revision} hasFieldTtls=${false} />`}
      ${form === "Picture" && html`<${Picture} entry=${entry} />`}
      ${form === "Tree" && html`<${Tree} json=${entry.text} />`}
      ${form === "Hex" && entry.format && html`<p class="quiet" id="format">
        The first bytes suggest the <strong>${entry.format}</strong> format, which this page does not decode.</p>`}
      ${form === "Hex" && html`<pre class="hex" tabindex="0">${bytes.hex(entry.bytes)}</pre>`}
    `}
    ${hasEditor && html`<form key="editor" onSubmit=${submit}>
      <${Editor} id="text" label="Value" value=${draft?.text ?? entry.text} caret=${draft?.caret} isJson=${edited?.document} isStrict=${isJsonType(draft?.base.type)}
        hasBytes=${edited?.hasBytes} readOnly=${!draft || !canWrite || isLocked} onInput=${type} />
      ${edited?.hasBytes && html`<p class="quiet">Escapes such as <code>\\xff</code> stand for binary bytes. Saving keeps them.</p>`}
      ${isLocked && html`<p class="quiet" id="locked">You can edit the value again when this action has ended.</p>`}
      ${!draft && html`<p class="quiet">This text can't be edited here because it has mixed line endings.</p>`}
      ${isUnsaved && html`<div class="actions saving">
        <span class="quiet" id="draft-state">${DRAFT_STATES[draft.state]}</span>
        <button type="button" id="cancel" disabled=${draft.state === "saving"} onClick=${() => draft.discard()}>Discard</button>
        ${canWrite && html`<button id="save" class="filled" title="Ctrl+S">Save</button>`}
      </div>`}
    </form>`}
  </section>`;
}
