// @ts-check
// Chooses the character that groups keys into folders. Redis users usually write `user:1`, and HTTP users `users/1`.

import { may } from "../access.js";
import * as api from "../api.js";
import { news } from "../feed.js";
import { useEffect, useState } from "../preact.js";
import { databaseOf, onlyDatabaseZero, prefixOf } from "./databases.js";
import { MIXED } from "./mixed-separators.js";

/** @import { KeyPage } from "./databases.js" */
/** @typedef {{prefix: string, delimiter: string | null, isDatabaseZero: boolean}} Place */

const SAMPLE_ROWS = 1000;

/**
 * Lists the folder with each separator, and returns the one that comes first in the names, or `MIXED` if both do. A listing skips the
 * contents of folders, so it sees more of the store than a sample of the first keys would. Returns null if no key has a separator.
 * @param {Place} place
 * @param {AbortSignal} signal
 * @returns {Promise<string | null>}
 */
async function detect({ prefix, isDatabaseZero }, signal) {
  const samples = await Promise.all(["/", ":"].map(async (delimiter) => {
    /** @type {string[]} */
    const names = [];
    // Only a page that ends inside another database needs a second request.
    for (let cursor = /** @type {string | null | undefined} */ (""); typeof cursor === "string";) {
      /** @type {KeyPage} */
      const whole = await api.keys({ prefix, delimiter, cursor, limit: SAMPLE_ROWS }, signal);
      const page = isDatabaseZero ? onlyDatabaseZero(whole, false) : whole;
      names.push(...page.prefixes ?? [], ...page.results.map(({ key }) => key));
      cursor = page.next_cursor === whole.next_cursor ? null : page.next_cursor;
    }
    return names;
  }));

  const separators = new Set(samples.flat().flatMap((name) => /[/:]/u.exec(name.slice(prefix.length))?.[0] ?? []));
  return separators.size > 1 ? MIXED : [...separators].at(0) ?? null;
}

/**
 * Returns the separator for a place, or null until it is known. The user's choice comes first, and then the one that ends the folder.
 * @param {Place} place
 * @returns {string | null}
 */
export function useSeparator(place) {
  const { prefix, delimiter, isDatabaseZero } = place;
  const folder = prefix.slice(prefixOf(databaseOf(prefix)).length);
  const given = delimiter ?? /[/:]$/u.exec(folder)?.[0] ?? (may("read", prefix) ? null : "/");
  const scope = `${isDatabaseZero} ${prefix}`;
  const [detected, show] = useState({ scope: "", separator: "/" });
  useEffect(() => {
    if (given !== null) return undefined;
    const stop = new AbortController();
    let isUndecided = false;
    const look = async () => {
      isUndecided = false;
      // The key list reports it if the server fails.
      const separator = await detect(place, stop.signal).catch(() => null);
      isUndecided = separator === null;
      if (!stop.signal.aborted) show({ scope, separator: separator ?? "/" });
    };
    look();
    // A list that the user is reading must not be regrouped, so new keys matter only if there was nothing to group before.
    const unfollow = news.follow((/** @type {{key: string}[] | null} */ changes) => {
      if (!isUndecided) return;
      if (!changes) look();
      else if (changes.some(({ key }) => key.includes(":", prefix.length) && !(isDatabaseZero && databaseOf(key)))) {
        look().then(() => { isUndecided = false; });
      }
    });
    return () => {
      unfollow();
      stop.abort();
    };
  }, [scope, given]);
  return given ?? (detected.scope === scope ? detected.separator : null);
}
