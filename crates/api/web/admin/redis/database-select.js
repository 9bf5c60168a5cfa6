// @ts-check
// The selector for Redis databases. It is hidden while all keys are in database 0, as they are in a store that only HTTP clients use.

import { may } from "../access.js";
import { news } from "../feed.js";
import { go } from "../place.js";
import { html, useEffect, useState } from "../preact.js";
import { databaseOf, findDatabases, prefixOf } from "./databases.js";

/**
 * Returns the databases from 1 to 15 that are in use. The change feed covers only the open folder, so a change of database looks again.
 * @param {number | null} current
 * @param {object} rights
 * @returns {number[]}
 */
function useDatabases(current, rights) {
  const [databases, show] = useState(/** @type {number[]} */ ([]));
  useEffect(() => {
    const stop = new AbortController();
    /** @type {Set<number>} */
    const known = new Set();
    const add = (/** @type {number[]} */ found) => {
      for (const database of found) known.add(database);
      if (!stop.signal.aborted) show([...known]);
    };
    // The key list reports it if the server fails.
    const find = () => findDatabases(stop.signal).then(add, () => {});
    find();
    const unfollow = news.follow((/** @type {{type: string, key: string}[] | null} */ changes) => {
      const added = changes?.filter(({ type }) => type === "put").map(({ key }) => databaseOf(key)).filter((one) => one && !known.has(one));
      if (!added) find();
      else if (added.length) add(added);
    });
    return () => {
      unfollow();
      stop.abort();
    };
  }, [current, rights]);
  return databases;
}

/**
 * @param {{prefix: string, isDatabaseZero: boolean, rights: object}} properties
 * @returns {unknown}
 */
export function DatabaseSelect({ prefix, isDatabaseZero, rights }) {
  const current = databaseOf(prefix) || (isDatabaseZero ? 0 : null);
  const others = useDatabases(current, rights);
  if (current === null && !others.length) return null;
  const choices = new Set([...(may("read", "") ? [0] : []), ...others, ...(current === null ? [] : [current])]);
  const choose = (/** @type {{target: HTMLSelectElement}} */ { target: { value } }) =>
    go({ prefix: prefixOf(Number(value)), isDatabaseZero: value === "0", delimiter: null });
  return html`<select id="database" aria-label="Redis database" title="Redis database N contains the keys that start with dbN:" value=${String(current ?? "")} onChange=${choose}>
    <option value="">All databases</option>
    ${[...choices].sort((one, other) => one - other).map((database) => html`<option key=${database} value=${database}>Database ${database}</option>`)}
  </select>`;
}
