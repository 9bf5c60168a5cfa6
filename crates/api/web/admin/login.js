// @ts-check
// Asks for a token. The style sheet hides all data while this dialog is open, so it stays open until the server has accepted a token that
// may see that data.

import { access, includes } from "./access.js";
import * as api from "./api.js";
import { open } from "./dialogs.js";
import { html, useRef, useState } from "./preact.js";
import { Shared } from "./shared.js";

const CHECK_MS = 5000;

export const isLoggingIn = new Shared(false);

/**
 * Resolves when the tab has a valid token.
 * @param {boolean} wasWrong
 * @returns {Promise<void>}
 */
export async function logIn(wasWrong) {
  isLoggingIn.set(true);
  await open(Login, { wasWrong, isMandatory: true });
  isLoggingIn.set(false);
}

/** Notices a revoked or expired token even in a view that sends no requests of its own. */
export async function watchToken() {
  // A rejected token opens the dialog, and other failures are reported by the health check.
  if (!document.hidden && access.value?.token_required) await api.access().catch(() => {});
  setTimeout(watchToken, CHECK_MS);
}

/**
 * @param {{wasWrong: boolean, close: (value: null) => void}} properties
 * @returns {unknown}
 */
function Login({ wasWrong, close }) {
  const field = useRef(/** @type {HTMLInputElement | null} */ (null));
  const [isWrong, setWrong] = useState(wasWrong);
  const [failure, setFailure] = useState("");

  const tryToken = async (/** @type {string} */ token) => {
    const rights = await api.accessOf(token);
    if (!rights) {
      setWrong(true);
      if (field.current?.value === token) field.current.select();
      return;
    }

    api.keepToken(token);
    // A token must not see what only an earlier one could read. Any other token keeps the page, so that an edit outlasts an expired token.
    if (access.value && !includes(rights, access.value.grants)) {
      api.startOver();
      return;
    }
    access.set(rights);
    close(null);
  };
  const submit = (/** @type {Event} */ event) => {
    event.preventDefault();
    setFailure("");
    tryToken(field.current?.value ?? "").catch((error) => setFailure(error.message));
  };

  return html`<form onSubmit=${submit} id="login">
    <h2 id="dialog-title" aria-live="polite">${isWrong ? "The token is not valid" : "This server requires a token"}</h2>
    <p class="quiet">Enter the server's <code>KVSTORE_TOKEN</code> or another access token. The browser keeps it until you close this tab.</p>
    <label for="token">Token</label>
    <input id="token" ref=${field} type="password" required pattern="[!-~]+" title="Letters, digits and punctuation, without spaces" autocomplete="off" autofocus />
    ${failure && html`<p class="bad" role="alert">${failure}</p>`}
    <div class="actions"><button class="filled">Log in</button></div>
  </form>`;
}
