// A key's value: shown as it is edited, with what is known of it and what can be done with it.

import { may } from "./access.js";
import * as api from "./api.js";
import * as bytes from "./bytes.js";
import { Elements } from "./collections/table.js";
import { resolveConflict } from "./conflict.js";
import { attempt, tell } from "./dialogs.js";
import { useDrop } from "./drop.js";
import { Editor } from "./editor.js";
import { useEntry } from "./entry.js";
import { announce } from "./feed.js";
import { Icon } from "./icons.js";
import { link } from "./place.js";
import { Tree } from "./tree.js";
import { forgetUnsaved, useUnsaved } from "./unsaved.js";
import { KeyActions, replace } from "./value-actions.js";
import { Facts } from "./value-facts.js";
import { visible } from "./words.js";
import { html, useEffect, useRef, useState } from "./preact.js";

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

async function save(key, entry, draft, { type, read }) {
  const { revision, content_type: contentType } = entry.about;
  const write = (text, known) => api.write(key, entry.form.stored(text), { type: contentType, ttl: "keep", revision: known });
  const saved = await resolveConflict({ key, mine: draft, revision }, write);
  if (!saved) return;
  type(null);
  forgetUnsaved();
  if (saved !== "theirs") {
    tell("Saved.");
    announce([{ type: "put", ...saved }]);
  }
  await read();
}

export function Value({ name }) {
  const { entry, error, draft, type, read } = useEntry(name);
  const [chosen, choose] = useState(null);
  const canWrite = may("write", name);
  const drop = useDrop((file) => attempt(() => replace(name, entry?.about, file)));
  const panel = useRef();
  const isUnsaved = draft !== null;
  useUnsaved(isUnsaved);
  useEffect(() => panel.current.focus({ preventScroll: true }), []);

  const form = entry?.forms?.includes(chosen) ? chosen : entry?.forms?.[0];
  const text = draft ?? entry?.form?.shown;
  const submit = (event) => {
    event?.preventDefault();
    if (!isUnsaved) return;
    const mistake = panel.current.querySelector(".mistake");
    if (mistake) mistake.click();
    else attempt(() => save(name, entry, draft, { type, read }));
  };
  const keys = (event) => {
    if (!(event.ctrlKey || event.metaKey) || !["s", "Enter"].includes(event.key)) return;
    event.preventDefault();
    submit();
  };

  return html`<section id="value" class=${drop.isOver ? "value over" : "value"} aria-labelledby="value-title" tabindex="-1" ref=${panel}
      onKeyDown=${keys} ...${canWrite && drop.events}>
    <header>
      <h2 id="value-title">${visible(name)}</h2>
      <${KeyActions} name=${name} entry=${entry} />
      <a class="icon" id="close" href=${link({ key: null })} aria-label="Close" title="Close (Esc)"><${Icon} name="close" /></a>
    </header>
    ${error && html`<p class="empty">${error.message} <button type="button" onClick=${() => read()}>Try again</button></p>`}
    ${!error && entry === null && html`<p class="empty quiet">Loading…</p>`}
    ${entry?.isGone && html`<p class="empty">This key no longer exists.</p>`}
    ${entry?.about && html`
      <${Facts} entry=${entry} isUnsaved=${isUnsaved} />
      ${entry.collection && html`<${Elements} key=${entry.collection.kind} name=${name} revision=${entry.revision} hasFieldTtls=${entry.collection.hasFieldTtls} />`}
      <div class="modes" hidden=${Boolean(entry.collection)}>
        <${Forms} forms=${entry.forms} chosen=${form} choose=${choose} />
        ${!canWrite && html`<span class="quiet" id="read-only"><${Icon} name="lock" />Read only</span>`}
        ${canWrite && entry.form && ["JSON", "Text"].includes(form) && !isUnsaved && html`
          <button type="button" id="edit" onClick=${() => panel.current.querySelector("#text").focus()}><${Icon} name="edit" />Edit</button>`}
      </div>
      ${!entry.bytes && html`<p class="empty">The value is large. <button type="button" onClick=${() => read(Infinity)}>Show it</button></p>`}
      ${form === "Picture" && html`<${Picture} entry=${entry} />`}
      ${form === "Tree" && html`<${Tree} json=${entry.text} />`}
      ${form === "Hex" && entry.format && html`<p class="quiet" id="format">
        The first bytes suggest the <strong>${entry.format}</strong> format, which this page does not decode.</p>`}
      ${form === "Hex" && html`<pre class="hex" tabindex="0">${bytes.hex(entry.bytes)}</pre>`}
      ${["JSON", "Text"].includes(form) && html`<form onSubmit=${submit}>
        <${Editor} id="text" label="Value" value=${text ?? entry.text} isJson=${entry.form?.document} isStrict=${entry.form?.isStrict} hasBytes=${entry.form?.hasBytes}
          readOnly=${!entry.form || !canWrite} onInput=${(typed) => type(typed === entry.form.shown ? null : typed)} />
        ${entry.form?.hasBytes && html`<p class="quiet">Escapes such as <code>\\xff</code> stand for binary bytes. Saving keeps them.</p>`}
        ${!entry.form && html`<p class="quiet">This text can't be edited here because it has mixed line endings.</p>`}
        ${isUnsaved && html`<div class="actions saving">
          <span class="quiet">Not saved yet</span>
          <button type="button" id="cancel" onClick=${() => { type(null); read(); }}>Discard</button>
          ${canWrite && html`<button id="save" class="filled" title="Ctrl+S">Save</button>`}
        </div>`}
      </form>`}
    `}
  </section>`;
}
