// The data browser: its frame, what is known of the server, and the keys that work everywhere.
//
// place.js has the address, api.js the calls, access.js the rights, feed.js what changes; keys.js is the page with the list
// (list-model.js, list.js, rows.js) and the value (value.js, editor.js). transfer/ has import and export.

import { access, accessError, has, home, loadAccess, writableWithin } from "./access.js";
import { Account } from "./account.js";
import * as api from "./api.js";
import { Dialogs, Messages, open, takeUndo } from "./dialogs.js";
import { reloadAll } from "./feed.js";
import { guardGestures } from "./gestures.js";
import { Keys } from "./keys.js";
import { isLoggingIn, logIn, watchToken } from "./login.js";
import { Nodes } from "./nodes.js";
import { Overview } from "./overview/page.js";
import { go, leaving, link, place } from "./place.js";
import { escapeName } from "./redis/escapes.js";
import { useShared } from "./shared.js";
import { NoTokens, Tokens } from "./tokens.js";
import { size } from "./words.js";
import { html, render, useEffect, useState } from "./preact.js";

const HEALTH_MS = 5000;
const AWAY_MS = 1000;

/** What health says, asked again and again while the page is seen; `rate` is writes a second. */
function useHealth() {
  const [health, show] = useState(null);
  useEffect(() => {
    let before = null;
    let timer;
    const look = async () => {
      clearTimeout(timer);
      if (document.hidden) return;
      const found = await api.health().catch(() => null);
      if (found?.storage) {
        const now = { at: performance.now(), revision: found.storage.applied_revision };
        const growth = before ? ((now.revision - before.revision) * 1000) / (now.at - before.at) : -1;
        // No store applies a million writes per second, so the revisions have jumped ahead.
        const rate = growth >= 0 && growth < 1e6 ? growth : null;
        before = now;
        show({ ...found, rate });
      }
      clearTimeout(timer);
      timer = setTimeout(look, api.reachable.value ? HEALTH_MS : AWAY_MS);
    };
    look();
    document.addEventListener("visibilitychange", look);
    // What was missed meanwhile is read again.
    const unfollow = api.reachable.follow((isBack) => { if (isBack) reloadAll(); else look(); });
    return unfollow;
  }, []);
  return health;
}

function Health({ health }) {
  const isReachable = useShared(api.reachable);
  if (!isReachable) return html`<p id="health" class="bad" role="alert">Can’t reach the server. Trying again…</p>`;
  if (!health) return html`<p id="health" class="quiet"></p>`;
  const { status, storage, cluster, archive, backup, rate } = health;
  const state = [status, archive?.problem && "the archive has a problem", backup?.failed && "the last backup failed"].filter(Boolean).join(", ");
  const facts = [
    storage.backend,
    storage.disk_used_bytes != null && `${size(storage.disk_used_bytes)} on disk`,
    rate !== null && `${rate.toFixed(rate < 10 && rate > 0 ? 1 : 0)} writes/s`,
    cluster.total_nodes > 1 && `${cluster.healthy_nodes} of ${cluster.total_nodes} nodes`,
  ];
  return html`<p id="health" class=${state === "healthy" ? "quiet" : "bad"} title=${archive?.problem ?? ""}><span class="state">${state}</span><span class="more">${facts.filter(Boolean).map((fact) => ` · ${fact}`)}</span></p>`;
}

function Page({ at, health, rights }) {
  const error = useShared(accessError);
  if (at.view === "nodes") return html`<${Nodes} cluster=${health?.cluster} />`;
  if (rights && at.view === "overview") return html`<${Overview} key=${rights.name} health=${health} />`;
  if (rights && at.view === "tokens" && !rights.token_required) return html`<${NoTokens} />`;
  if (rights) return at.view === "tokens" ? html`<${Tokens} key=${rights.name} />` : html`<${Keys} place=${at} rights=${rights} />`;
  return error && html`<p class="empty">${error.message} <button type="button" onClick=${loadAccess}>Try again</button></p>`;
}

function App() {
  const at = useShared(place);
  const health = useHealth();
  const rights = useShared(access);
  const title = useShared(isLoggingIn) ? "Log in" : escapeName(at.key ?? (at.prefix || (at.view === "overview" ? "Overview" : "Keys")));
  useEffect(() => { document.title = `${title} · kvstore`; }, [title]);
  const start = link({ prefix: home(), isDatabaseZero: false });
  const current = (...views) => (views.includes(at.view) ? "page" : undefined);
  return html`
    <header class="bar">
      <a class="home" href=${start} aria-label="kvstore: all keys"><img src="../assets/icon.svg" alt="" width="22" height="22" /><span>kvstore</span></a>
      <nav>
        <a id="keys-link" href=${start} aria-current=${current("keys", "new")}>Keys</a>
        <a id="overview-link" href=${link({ view: "overview" })} aria-current=${current("overview")}>Overview</a>
        <a id="nodes-link" href=${link({ view: "nodes" })} aria-current=${current("nodes")} hidden=${!health?.cluster.replication_enabled}>Nodes</a>
        <a id="tokens-link" href=${link({ view: "tokens" })} aria-current=${current("tokens")} hidden=${!rights?.token_required || !has("admin")}>Tokens</a>
        <a href="../docs/">API</a>
      </nav>
      <${Health} health=${health} />
      <${Account} access=${rights} />
    </header>
    <${Page} at=${at} health=${health} rights=${rights} />
    <${Messages} />
    <${Dialogs} />`;
}

const isTyping = (element) => element.matches("input:not([type=checkbox]), textarea, select");

/** Escape leads back: out of a field at first, then from the value to the list. */
function leave(event) {
  const { key, view, search } = place.value;
  if (event.target.id === "search" && search) {
    event.target.value = "";
    go({ search: "" });
  } else if (key !== null || view === "new") go({ key: null });
  else return;
  event.preventDefault();
  // The user may still decide to continue an edit.
  if (leaving.ask) return;
  requestAnimationFrame(() => document.querySelector('#list [aria-current] a, #list a[tabindex="0"]')?.focus());
}

const KEYS = [
  ["/", "search"], ["n", "new key"], ["↑ ↓ Home End PageUp PageDown", "move in the list"], ["Enter", "open"], ["Space", "select (with Shift, select a range)"],
  ["Esc", "back to the list"], ["Ctrl+S", "save"], ["Ctrl+Z", "undo a deletion"], ["?", "this help"],
];

const Help = ({ close }) => html`<form method="dialog" onSubmit=${() => close(null)}>
  <h2 id="dialog-title">Keyboard</h2>
  <dl class="shortcuts">${KEYS.map(([keys, what]) => html`<dt>${keys.split(" ").map((key) => html`<kbd>${key}</kbd>`)}</dt><dd>${what}</dd>`)}</dl>
  <div class="actions"><button autofocus>Close</button></div>
</form>`;

document.addEventListener("keydown", (event) => {
  if (document.querySelector("dialog[open]") || event.defaultPrevented || event.altKey) return;
  if (event.ctrlKey || event.metaKey) {
    if (event.key === "z" && !isTyping(event.target) && takeUndo()) event.preventDefault();
  } else if (event.key === "Escape") leave(event);
  else if (isTyping(event.target)) {
    if (event.target.id === "search" && ["ArrowDown", "Enter"].includes(event.key)) {
      event.preventDefault();
      document.querySelector('#list a[tabindex="0"]')?.focus();
    }
  } else if (event.key === "/") {
    event.preventDefault();
    document.getElementById("search")?.focus();
  } else if (event.key === "?") open(Help);
  else if (event.key === "n" && writableWithin(place.value.prefix) !== null) {
    event.preventDefault();
    go({ view: "new", key: null });
  }
});

// A token for one folder opens that folder.
access.follow(() => {
  const { prefix, view: shown, key } = place.value;
  if (!prefix && home() && ["keys", "new"].includes(shown)) go({ prefix: home(), view: shown, key }, { replace: true });
});
api.login.ask = logIn;
api.reachable.follow((isBack) => { if (isBack && !access.value) loadAccess(); });
loadAccess();
watchToken();
guardGestures();

render(html`<${App} />`, document.getElementById("app"));
