// The token in the bar: its name, whether it is read-only, and a dialog with its rights.

import { has } from "./access.js";
import * as api from "./api.js";
import { open } from "./dialogs.js";
import { formatTtl } from "./editing/durations.js";
import { Icon } from "./icons.js";
import { exact, timeLeft, visible } from "./words.js";
import { html } from "./preact.js";

/** A line for each grant. */
export const Grants = ({ grants }) => html`<ul class="grants">${grants.map(({ rights, prefixes }) => html`<li>
  ${rights.join(", ")} <span class="quiet">on</span> ${prefixes.length ? prefixes.map((prefix) => html`<code>${visible(prefix)}</code> `) : "all keys"}
</li>`)}</ul>`;

const nameOf = ({ name }) => (name === "-" ? "Root token" : name);

const Rights = ({ access, close }) => html`<form method="dialog" id="rights" onSubmit=${() => close(null)}>
  <h2 id="dialog-title">${nameOf(access)}</h2>
  <${Grants} grants=${access.grants} />
  ${access.expires_at && html`<p class="quiet" title=${exact(access.expires_at)}>This token expires in ${formatTtl(timeLeft(access.expires_at))}.</p>`}
  ${access.requests_per_second && html`<p class="quiet">This token is limited to ${access.requests_per_second} requests per second.</p>`}
  <div class="actions"><button type="button" id="log-out" onClick=${api.logOut}>Log out</button><button class="filled" autofocus>Close</button></div>
</form>`;

export function Account({ access }) {
  if (!access?.token_required) return null;
  return html`<button type="button" id="account" title="This token's permissions" onClick=${() => open(Rights, { access })}>
    <${Icon} name="key" /><span class="account-name">${nameOf(access)}</span>${!has("write") && html`<span class="tag">read only</span>`}
  </button>`;
}
