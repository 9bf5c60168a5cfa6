// A form that holds what is not saved: leaving it is asked about first.

import { ask } from "./dialogs.js";
import { leaving } from "./place.js";
import { useLayoutEffect } from "./preact.js";

const QUESTION = { title: "Leave without saving?", text: "Your changes will be lost.", ok: "Leave", danger: true };

const UNCONFIRMED = { ...QUESTION, text: "The server has not confirmed your last save, so your changes may be lost." };

export function useUnsaved(isUnsaved, draft) {
  useLayoutEffect(() => {
    const question = () => (["saving", "unconfirmed"].includes(draft.state) ? UNCONFIRMED : QUESTION);
    leaving.ask = isUnsaved ? async () => (await ask(question())) !== null : null;
    return () => { leaving.ask = null; };
  }, [isUnsaved, draft]);
}

/** What a form says about its draft. */
export const DRAFT_STATES = { edited: "Not saved yet", saving: "Saving…", unconfirmed: "The last save may or may not have been applied. Save again to make sure." };

/** The handler of a form's keys, which saves on Ctrl+S and Ctrl+Enter. */
export const onSaveKeys = (save) => (event) => {
  if (!(event.ctrlKey || event.metaKey) || !["s", "S", "Enter"].includes(event.key)) return;
  event.preventDefault();
  save();
};
