// Dialogs and messages: questions are promises, so that an action reads from top to bottom.

import { Unreachable } from "./api.js";
import { noteOpenedDialog } from "./gestures.js";
import { Progress, takeInterruption } from "./progress.js";
import { withBytes } from "./redis/escapes.js";
import { Shared, useShared } from "./shared.js";
import { html, useLayoutEffect, useRef, useState } from "./preact.js";

const dialogs = new Shared([]);
const interruption = takeInterruption();
const message = new Shared(interruption && { text: interruption, isBad: true });

/** Shows a dialog; gives what its content hands to `close`, or null where it was left. If it `isMandatory`, the user cannot leave it. */
export const open = (content, properties = {}) =>
  new Promise((closed) => { dialogs.set([...dialogs.value, { content, properties, closed }]); });

/** Chromium returns the focus from a dialog to a text field without its caret, so the field would ignore typing. */
function restoreCaret() {
  const field = document.activeElement;
  field.blur();
  field.focus({ preventScroll: true });
}

function Modal({ dialog }) {
  const { content, properties, closed } = dialog;
  const frame = useRef();
  const isPending = () => dialogs.value.includes(dialog);
  const show = () => {
    frame.current.showModal();
    noteOpenedDialog();
    // Typing replaces a suggested answer.
    frame.current.querySelector("input[autofocus]")?.select();
    // The focus may have scrolled the question out of view.
    frame.current.scrollTop = 0;
  };
  const close = (value) => {
    if (!isPending()) return;
    frame.current.close();
    restoreCaret();
    dialogs.set(dialogs.value.filter((other) => other !== dialog));
    closed(value);
  };
  // The event `close` comes too late for the next keystroke, so Escape is handled at `cancel`.
  const cancel = (event) => {
    event.preventDefault();
    if (!properties.isMandatory) close(null);
  };
  // A browser closes a dialog at the second Escape, even if the page objects.
  const reopen = () => { if (isPending()) show(); };
  useLayoutEffect(show, []);
  return html`<dialog ref=${frame} class=${properties.width} aria-labelledby="dialog-title" closedby=${properties.isMandatory ? "none" : undefined}
      onCancel=${cancel} onClose=${reopen}>
    <${content} ...${properties} close=${close} />
  </dialog>`;
}

export function Dialogs() {
  const all = useShared(dialogs);
  // Later dialogs wait for a mandatory one, because they would cover it.
  const mandatory = all.findIndex(({ properties }) => properties.isMandatory);
  const shown = mandatory < 0 ? all : all.slice(0, mandatory + 1);
  return shown.map((dialog) => html`<${Modal} key=${dialog} dialog=${dialog} />`);
}

function Question({ title, text, ok, danger, word, field, choice, close }) {
  const [typed, type] = useState(field?.value ?? "");
  const [wrong, complain] = useState(field?.wrong);
  const isTouched = useRef(false);
  const isReady = word ? typed === word : !field || typed !== "" || field.optional;
  const submit = (event) => {
    event.preventDefault();
    if (!isReady) return;
    if (field?.cancelsIfUntouched && !isTouched.current) {
      close(null);
      return;
    }
    try {
      field?.check?.(typed);
      close(field ? typed : "ok");
    } catch (error) {
      complain(error.message);
    }
  };
  const input = (event) => {
    isTouched.current = true;
    type(event.target.value);
    complain(null);
  };
  return html`<form onSubmit=${submit} id="ask">
    <h2 id="dialog-title">${title}</h2>
    ${text && html`<p class="quiet">${withBytes(text)}</p>`}
    ${word && html`<label for="answer">Type <strong>${word}</strong> to confirm</label>`}
    ${field && html`<label for="answer">${field.label}</label>`}
    ${(word || field) && html`<input id="answer" value=${typed} onInput=${input} autofocus autocomplete="off"
      spellcheck=${false} maxlength=${field?.maxLength ?? 255} list=${field?.known && "known"} placeholder=${field?.placeholder} type=${field?.type ?? "text"} />`}
    ${field?.known && html`<datalist id="known">${field.known.map((value) => html`<option value=${value} />`)}</datalist>`}
    ${wrong && html`<p class="bad" role="alert">${withBytes(wrong)}</p>`}
    <div class="actions">
      <button type="button" value="cancel" onClick=${() => close(null)}>Cancel</button>
      ${choice && html`<button type="button" value="choice" onClick=${() => close("choice")}>${choice}</button>`}
      <button class=${danger ? "danger filled" : "filled"} id="ask-ok" disabled=${!isReady}>${ok}</button>
    </div>
  </form>`;
}

/** Asks a question; gives "ok", "choice", or null. With a `field` it gives what was typed. With a `word`, that has to be typed first.
 * The dialog stays open if the field's `check` throws. */
export const ask = (question) => open(Question, question);

/** More keys than this are deleted only after a word was typed. */
const WORD_FROM = 100;
export const mayDelete = (count, question) => ask({ ok: "Delete", danger: true, word: count > WORD_FROM && "delete", ...question });

let forgets;
/** Says something for a while; errors longer. */
export function tell(text, isBad = false) {
  message.set(text && { text, isBad });
  clearTimeout(forgets);
  forgets = setTimeout(() => message.set(null), isBad ? 15_000 : 4000);
}

const UNDO_MS = 10_000;
/** Offers beyond this many push the oldest out: each holds values. */
const UNDOS_MAX = 3;
const undos = new Shared([]);

// After a failure, the offer may hold the only copy of the keys.
addEventListener("beforeunload", (event) => { if (undos.value.some(({ stays }) => stays)) event.preventDefault(); });

const withdraw = (offer) => undos.set(undos.value.filter((other) => other !== offer));

/** Says what was done, with a button that takes it back. Other messages do not displace it.
 * An offer that `stays` has no time limit, because the server may be away for longer. */
export function offerUndo(text, undo, { stays = false } = {}) {
  const offer = { text, undo, stays };
  undos.set([...undos.value, offer].slice(-UNDOS_MAX));
  if (!stays) setTimeout(() => withdraw(offer), UNDO_MS);
}

/** Takes an offer, by default the latest; gives whether there was one. One that fails is made again. */
export function takeUndo(offer = undos.value.at(-1)) {
  if (!offer) return false;
  withdraw(offer);
  attempt(() => offer.undo().catch((error) => {
    offerUndo(offer.text, offer.undo, { stays: true });
    throw error;
  }));
  return true;
}

export function Messages() {
  const said = useShared(message);
  return html`<div class="toasts" role="status">
    <p id="message" class=${said?.isBad && "bad"} hidden=${!said}><span>${said && withBytes(said.text)}</span>
      ${said?.isBad && html`<button type="button" class="plain" aria-label="Close" onClick=${() => message.set(null)}>✕</button>`}</p>
    <${Progress} />
    ${useShared(undos).map((offer) => html`<p class="undo" key=${offer} style=${{ "--lasts": `${offer.stays ? 0 : UNDO_MS}ms` }}>${offer.text}
      <button type="button" class="plain" title="Ctrl+Z" onClick=${() => takeUndo(offer)}>Undo</button>
      ${offer.stays && html`<button type="button" class="plain" aria-label="Close" onClick=${() => withdraw(offer)}>✕</button>`}</p>`)}
  </div>`;
}

/** Does something, and says so where it fails; gives undefined then. */
export async function attempt(work) {
  try {
    return await work();
  } catch (error) {
    // The page says by itself that the server is away.
    if (error.name !== "AbortError") tell(error instanceof Unreachable ? "The action failed because the server can't be reached." : error.message, true);
    return undefined;
  }
}
