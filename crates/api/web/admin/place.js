// The place in the data browser, as the part of the address behind "#": each folder, search and key has a link of its own.

import { databaseOf } from "./redis/databases.js";
import { MIXED } from "./redis/mixed-separators.js";
import { Shared } from "./shared.js";

/** The delimiter is null unless the user has chosen one. Redis databases 1 to 15 are prefixes, so only database 0 needs a flag. */
const NOWHERE = { prefix: "", isDatabaseZero: false, delimiter: null, search: "", order: "", key: null, view: "keys" };
const NAMES = { prefix: "p", delimiter: "d", search: "q", order: "o", key: "k" };
/** The orders of the list, with their names. */
export const ORDERS = { "": "A to Z", reverse: "Z to A", newest: "Newest first" };
const VIEWS = ["new", "nodes", "overview", "tokens"];

function read(hash) {
  const from = new URLSearchParams(hash.slice(1));
  const place = { ...NOWHERE, view: VIEWS.find((view) => from.has(view)) ?? "keys" };
  for (const [name, short] of Object.entries(NAMES)) if (from.has(short)) place[name] = from.get(short);
  place.isDatabaseZero = from.get("db") === "0" && !databaseOf(place.prefix);
  return Object.hasOwn(ORDERS, place.order) ? place : { ...place, order: "" };
}

export const place = new Shared(read(location.hash));

/** The link to a place that differs from the present one in these members. Another folder or search closes the key that is shown. */
export function link(changes) {
  const stays = "prefix" in changes || "search" in changes || "delimiter" in changes ? { key: null, view: "keys" } : { view: "keys" };
  const to = { ...place.value, ...stays, ...("prefix" in changes && { search: "" }), ...changes };
  if (["nodes", "overview", "tokens"].includes(to.view)) return `#${to.view}`;
  const query = new URLSearchParams(to.isDatabaseZero ? { db: 0 } : {});
  for (const [name, short] of Object.entries(NAMES)) if (to[name] !== NOWHERE[name]) query.set(short, to[name]);
  if (to.view === "new") query.set("new", "");
  return `#${query}`;
}

/** The whole URL of a key, with its folder beside it where `mayOpen` allows that one. */
export function urlOf(key, mayOpen) {
  const { prefix } = place.value;
  const delimiter = [null, MIXED].includes(place.value.delimiter) ? /[/:]/u.exec(key)?.[0] : place.value.delimiter;
  const end = delimiter ? key.slice(0, -1).lastIndexOf(delimiter) : -1;
  const folder = end < 0 ? "" : key.slice(0, end + delimiter.length);
  return new URL(link({ prefix: mayOpen(folder) ? folder : prefix, key }), location.href).href;
}

/** Asks whether what is not saved may be lost; set by the form that holds it. */
export const leaving = { ask: null };

const mustAsk = (to) => leaving.ask && (to.key !== place.value.key || to.view !== place.value.view);

/** The entries of the history are numbered, so that a step can be taken back without replacing one of them. */
let currentStep = history.state?.step ?? history.length;
let shownStep = currentStep;
history.replaceState({ step: currentStep }, "");

/** Goes there; `replace` leaves no step to go back to. Without `asks`, the caller has taken care of what is not saved. */
export function go(changes, { replace = false, asks = true } = {}) {
  const to = link(changes);
  if (to === location.hash || (to === "#" && !location.hash)) return;
  if (asks && (!replace || mustAsk(read(to)))) {
    location.hash = to;
    return;
  }
  if (replace) history.replaceState({ step: currentStep }, "", to);
  else history.pushState({ step: currentStep += 1 }, "", to);
  shownStep = currentStep;
  place.set(read(to));
}

let asking = false;
addEventListener("hashchange", async () => {
  currentStep = history.state?.step ?? currentStep + 1;
  history.replaceState({ step: currentStep }, "");
  if (asking) return;
  if (mustAsk(read(location.hash))) {
    asking = true;
    const leaves = await leaving.ask();
    asking = false;
    if (!leaves) {
      if (shownStep === currentStep) history.replaceState(history.state, "", link({ view: place.value.view }));
      else history.go(shownStep - currentStep);
      return;
    }
  }
  shownStep = currentStep;
  place.set(read(location.hash));
});
addEventListener("beforeunload", (event) => { if (leaving.ask) event.preventDefault(); });
