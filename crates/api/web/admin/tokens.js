// The tokens of the store, and the forms that make and revoke them.

import { Grants } from "./account.js";
import * as api from "./api.js";
import { copy } from "./clipboard.js";
import { ask, attempt, open, tell } from "./dialogs.js";
import { formatShortTtl } from "./editing/durations.js";
import { html, useEffect, useRef, useState } from "./preact.js";
import { ago, exact, timeLeft } from "./words.js";

const RIGHTS = [["read", "read keys and values"], ["write", "write and delete keys"], ["metrics", "read the metrics"], ["admin", "manage tokens and the cluster"], ["reserve", "keep writing on a nearly full disk"]];
const DAY = 86_400;
const ENDS = [["never", ""], ["in a day", DAY], ["in 30 days", 30 * DAY], ["in a year", 365 * DAY]];

const GrantFields = ({ at }) => html`
  <fieldset><legend>${at ? "Additional permissions" : "Permissions"}</legend>${RIGHTS.slice(0, at ? 2 : undefined).map(([right, text]) => html`
    <label><input type="checkbox" name=${`rights-${at}`} value=${right} defaultChecked=${right === (at ? "write" : "read")} /> ${text}</label>`)}</fieldset>
  <label for=${`token-prefixes-${at}`}>Limit to these key prefixes (one per line)</label>
  <textarea id=${`token-prefixes-${at}`} name=${`prefixes-${at}`} rows="2" placeholder="all keys" spellcheck=${false} />`;

const MAY_EXIST = "The server did not respond, so the token may or may not have been created. If it is in the list, revoke it and create it again.";

function Form({ close, reload }) {
  const isSending = useRef(false);
  const [places, setPlaces] = useState([0]);
  const [wrong, complain] = useState("");
  const submit = async (event) => {
    event.preventDefault();
    if (isSending.current) return;
    const element = event.target;
    const form = new FormData(element);
    const number = (name) => Number(form.get(name)) || undefined;
    const grants = places.map((at) => ({ rights: form.getAll(`rights-${at}`), prefixes: form.get(`prefixes-${at}`).split("\n").filter(Boolean) }));
    const wanted = {
      name: form.get("name"),
      grants: grants.filter(({ rights }) => rights.length),
      ttl: number("ttl"),
      requests_per_second: number("rate"),
    };
    if (wanted.grants.length === 0) {
      complain("Choose at least one permission.");
      return;
    }
    isSending.current = true;
    try {
      const made = await api.createToken(wanted);
      close(null);
      // This is the only chance to see the token, even if the form was closed in the meantime.
      open(Made, { made });
    } catch (error) {
      const text = error instanceof api.OutcomeUnknown ? MAY_EXIST : error.message;
      if (element.isConnected) complain(text);
      else tell(text, true);
    }
    isSending.current = false;
    reload();
  };
  return html`<form onSubmit=${submit} id="new-token">
    <h2 id="dialog-title">New token</h2>
    <label for="token-name">Name</label>
    <input id="token-name" name="name" required maxlength="64" pattern="[A-Za-z0-9_\\-]+" title="Letters, digits, hyphens and underscores" autocomplete="off" autofocus />
    ${places.map((at) => html`<${GrantFields} at=${at} />`)}
    <button type="button" class="plain" id="add-grant" onClick=${() => setPlaces([...places, places.length])}>Add permissions for other keys</button>
    <div class="columns">
      <div><label for="token-ttl">Expires</label>
        <select id="token-ttl" name="ttl">${ENDS.map(([text, seconds]) => html`<option value=${seconds}>${text}</option>`)}</select></div>
      <div><label for="token-rate">Requests per second</label><input id="token-rate" name="rate" type="number" min="1" placeholder="no limit" /></div>
    </div>
    ${wrong && html`<p class="bad" role="alert">${wrong}</p>`}
    <div class="actions"><button type="button" onClick=${() => close(null)}>Cancel</button><button class="filled">Create</button></div>
  </form>`;
}

/** The focus is not on Done, so that a stray keystroke cannot dismiss the token. */
const Made = ({ made: { name, token }, close }) => html`<form method="dialog" onSubmit=${() => close(null)}>
  <h2 id="dialog-title">${name}</h2>
  <p>Copy this token now. It cannot be shown again, because the server stores only its hash.</p>
  <div class="to-run"><code id="made-token" tabindex="0" autofocus>${token}</code><button type="button" onClick=${() => copy(token, "Token")}>Copy</button></div>
  <div class="actions"><button class="filled">Done</button></div>
</form>`;

const Token = ({ token, revoke }) => html`<tr>
  <th scope="row">${token.name}</th>
  <td><${Grants} grants=${token.grants} />${token.requests_per_second && html`<span class="quiet">${token.requests_per_second} requests/s</span>`}</td>
  <td data-label="Created" title=${exact(token.created_at)}>${ago(token.created_at)}</td>
  <td data-label="Expires" title=${token.expires_at && exact(token.expires_at)}>${token.expires_at ? `in ${formatShortTtl(timeLeft(token.expires_at))}` : "never"}</td>
  <td><button type="button" class="danger" aria-label=${`Revoke ${token.name}`} onClick=${revoke}>Revoke</button></td>
</tr>`;

/** Replaces the list on a server that has no root token, because such a server cannot create other tokens. */
export const NoTokens = () => html`<main class="table">
  <h1>Tokens</h1>
  <p id="no-tokens">This server does not use tokens, so anyone who can reach it can read and write all keys.</p>
  <p class="quiet">To require a token, restart the server with a secret in <code>KVSTORE_TOKEN</code>. You can then create more tokens on this page.</p>
</main>`;

export function Tokens() {
  const [tokens, show] = useState(null);
  const [wrong, complain] = useState("");
  const load = () => api.tokens().then((found) => { show(found); complain(""); }, (error) => complain(error.message));
  useEffect(() => { load(); }, []);
  const create = () => open(Form, { reload: load });
  const revoke = async (name) => {
    const text = "Requests with this token will be rejected. Its open streams will close, and its signed URLs will stop working.";
    if (!(await ask({ title: `Revoke ${name}?`, text, ok: "Revoke", danger: true }))) return;
    await attempt(async () => {
      // The browser may resend a request by itself if a connection closes, and the token is then gone already.
      await api.revokeToken(name).catch((error) => { if (error.status !== 404) throw error; });
      tell(`${name} was revoked.`);
    });
    load();
  };
  return html`<main class="table">
    <h1>Tokens</h1>
    ${wrong && html`<p class="bad" role="alert">${wrong}</p>`}
    ${tokens && html`
      <p class="quiet">These tokens are in addition to the server's root token, which has all permissions except <code>reserve</code>.</p>
      ${tokens.length > 0 && html`<table class="stacks">
        <thead><tr><th scope="col">Name</th><th scope="col">Permissions</th><th scope="col">Created</th><th scope="col">Expires</th><td></td></tr></thead>
        <tbody id="tokens">${tokens.map((token) => html`<${Token} key=${token.name} token=${token} revoke=${() => revoke(token.name)} />`)}</tbody>
      </table>`}
      <p><button type="button" class="filled" id="create-token" onClick=${create}>New token</button></p>`}
  </main>`;
}
