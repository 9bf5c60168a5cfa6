// A form that holds what is not saved: leaving it is asked about first.

import { ask } from "./dialogs.js";
import { leaving } from "./place.js";
import { useEffect } from "./preact.js";

const QUESTION = { title: "Leave without saving?", text: "Your changes will be lost.", ok: "Leave", danger: true };

export function useUnsaved(isUnsaved) {
  useEffect(() => {
    leaving.ask = isUnsaved ? async () => (await ask(QUESTION)) !== null : null;
    return () => { leaving.ask = null; };
  }, [isUnsaved]);
}

/** What was typed is saved, or not wanted any more. */
export const forgetUnsaved = () => { leaving.ask = null; };
