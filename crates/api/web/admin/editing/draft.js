// @ts-check
// A draft is the text in an editor, together with the revision on which that text is based. Only typing and discarding change the text,
// and only this page's own writes change the revision. So no response can remove an edit, or hide another client's write from a save.

import * as api from "../api.js";
import { askAboutConflict } from "../conflict.js";
import { tell } from "../dialogs.js";
import { announce } from "../feed.js";
import { isJsonType } from "../media-types.js";
import { Shared } from "../shared.js";

/** @typedef {{document: boolean, hasBytes?: boolean, stored: (text: string) => string}} Form See `editable` in text.js. */
/** @typedef {{text: string, revision: number, type?: string, form: Form, isReplaced?: boolean}} Base */
/** @typedef {{key: string, ttl: number | "keep" | null, typeOf: (text: string) => string | undefined}} Target */
/** @typedef {{text: string, send: () => Promise<{revision: number, content_type?: string}>}} Write */

export class Draft {
  /** Notifies its followers of every change to the draft. */
  changes = new Shared(null);
  /** @type {Base | null} The stored value, or null for a key that has not been created yet. */
  #base;
  #text;
  #caret = 0;
  #isSaving = false;
  /** @type {string | null} The text that the user asked to save next. */
  #queued = null;
  /** @type {Write | null} A write whose outcome is unknown. The next save repeats it first, to learn which revision it created. */
  #unconfirmed = null;

  /** @param {Base | null} base */
  constructor(base) {
    this.#base = base;
    this.#text = base?.text ?? "";
  }

  get text() {
    return this.#text;
  }

  /** The position of the last edit, at which another editor for this draft continues. */
  get caret() {
    return this.#caret;
  }

  get base() {
    return this.#base;
  }

  /** @returns {"saving" | "unconfirmed" | "edited" | "unchanged"} */
  get state() {
    if (this.#isSaving) return "saving";
    if (this.#unconfirmed) return "unconfirmed";
    return this.#text === (this.#base?.text ?? "") && !this.#base?.isReplaced ? "unchanged" : "edited";
  }

  /**
   * @param {string} text
   * @param {number} caret
   */
  edit(text, caret) {
    this.#text = text;
    this.#caret = caret;
    this.changes.publish(null);
  }

  /**
   * Takes note of a write that left the value as it was, such as a change of its TTL.
   * @param {number} from
   * @param {number} to
   */
  rebase(from, to) {
    if (this.#base?.revision === from) this.#base = { ...this.#base, revision: to };
  }

  discard() {
    this.#unconfirmed = null;
    if (this.#base) this.#base = { ...this.#base, isReplaced: false };
    this.edit(this.#base?.text ?? "", 0);
  }

  /**
   * Saves the current text. If a save is under way, that save continues with this text, and this call returns "queued".
   * @param {Target} target
   * @returns {Promise<"saved" | "queued" | "discarded" | "canceled">}
   */
  async save(target) {
    this.#queued = this.#text;
    if (this.#isSaving) return "queued";

    this.#isSaving = true;
    this.changes.publish(null);
    tell(null);
    try {
      return await this.#sendAll(target);
    } finally {
      this.#isSaving = false;
      this.changes.publish(null);
    }
  }

  /**
   * @param {Target} target
   * @returns {Promise<"saved" | "discarded" | "canceled">}
   */
  async #sendAll(target) {
    let write = this.#unconfirmed ?? this.#takeQueued(target);
    while (write) {
      const isRepeat = write === this.#unconfirmed;
      if (await this.#send(write)) {
        // A repeat returns the result of the first attempt. If the key has changed since then, the text is saved again, which conflicts.
        const isReplaced = isRepeat && (await this.#isReplaced(target, write));
        write = isReplaced ? this.#writeOf(target, this.#text, this.#base?.revision ?? 0) : this.#takeQueued(target);
        continue;
      }

      const { keep, revision, typeOf } = await askAboutConflict(target, this);
      this.#queued = null;
      // The base stays as it is, because the user may not have merged the other client's change.
      if (!keep) return "canceled";
      if (keep === "theirs") {
        this.discard();
        return "discarded";
      }
      write = this.#writeOf({ ...target, typeOf }, this.#text, revision);
    }

    tell("Saved.");
    return "saved";
  }

  /**
   * Returns whether another write has followed a repeated one. The draft then no longer counts its text as stored.
   * @param {Target} target
   * @param {Write} write
   * @returns {Promise<boolean>}
   */
  async #isReplaced({ key }, write) {
    this.#unconfirmed = write;
    const about = await api.head(key);
    this.#unconfirmed = null;
    if (!this.#base || about?.revision === this.#base.revision) return false;

    this.#base = { ...this.#base, isReplaced: true };
    return true;
  }

  /**
   * @param {Target} target
   * @returns {Write | null}
   */
  #takeQueued(target) {
    const text = this.#queued;
    this.#queued = null;
    if (text === null || (text === this.#base?.text && !this.#base.isReplaced)) return null;
    return this.#writeOf(target, text, this.#base?.revision ?? 0);
  }

  /**
   * @param {Target} target
   * @param {string} text
   * @param {number} revision
   * @returns {Write}
   */
  #writeOf({ key, ttl, typeOf }, text, revision) {
    const body = this.#base?.form.stored(text) ?? text;
    return { text, send: () => api.write(key, body, { type: typeOf(text), ttl, revision }) };
  }

  /**
   * Returns false if the key has another revision.
   * @param {Write} write
   * @returns {Promise<boolean>}
   */
  async #send({ text, send }) {
    this.#unconfirmed = null;
    try {
      const entry = await send();
      const type = entry.content_type;
      this.#base = { text, revision: entry.revision, type, form: this.#base?.form ?? formOfNewKey(type) };
      announce([{ type: "put", ...entry }]);
      return true;
    } catch (error) {
      if (error instanceof api.Refused && error.status === 412) return false;
      if (error instanceof api.OutcomeUnknown) this.#unconfirmed = { text, send: error.repeat };
      throw error;
    }
  }
}

/** The drafts without a panel: those of new keys, and those that the user has left during a save. The key's next panel takes its draft from here. @type {Map<string, Draft>} */
export const handedOver = new Map();

/**
 * @param {string | undefined} type
 * @returns {Form}
 */
function formOfNewKey(type) {
  return { document: isJsonType(type), stored: (text) => text };
}
