// The rights of this tab's token, so that the page offers only what the server will allow. The server checks them all the same.

import * as api from "./api.js";
import { Shared } from "./shared.js";

/** The answer of `GET /access/`; null until it is there. The page is built again with another one. */
export const access = new Shared(null);
/** Why there is no answer, or null. */
export const accessError = new Shared(null);

export async function loadAccess() {
  try {
    const found = await api.access();
    if (JSON.stringify(found) !== JSON.stringify(access.value)) access.set(found);
    accessError.set(null);
  } catch (error) {
    accessError.set(error);
  }
}

/** The prefixes that a right covers, in order and none within another; "" is all keys. */
export function prefixesOf(right) {
  const grants = access.value?.grants.filter(({ rights }) => rights.includes(right)) ?? [];
  const all = [...new Set(grants.flatMap(({ prefixes }) => (prefixes.length ? prefixes : [""])))].sort();
  return all.filter((prefix) => !all.some((other) => other !== prefix && prefix.startsWith(other)));
}

/** Whether the token has a right over some keys at least. */
export const has = (right) => access.value?.grants.some(({ rights }) => rights.includes(right)) ?? false;

const allows = (held, right, key) =>
  held?.grants.some(({ rights, prefixes }) => rights.includes(right) && (!prefixes.length || prefixes.some((one) => key.startsWith(one)))) ?? false;

/** Whether it has a right over a key, and so over all keys that begin with it. */
export const may = (right, key) => allows(access.value, right, key);

/** Whether a token's answer to `GET /access/` has all the rights of these grants. */
export const includes = (held, grants) =>
  grants.every(({ rights, prefixes }) => rights.every((right) => (prefixes.length ? prefixes : [""]).every((prefix) => allows(held, right, prefix))));

/** How a new key in a folder begins: with the folder, or with a writable prefix inside it. Null where none can be written there. */
export const writableWithin = (folder) => (may("write", folder) ? folder : prefixesOf("write").find((prefix) => prefix.startsWith(folder)) ?? null);

/** The readable prefixes that stand for a folder which can't be read as a whole; null where it can. */
export function readableWithin(folder) {
  if (may("read", folder)) return null;
  const all = prefixesOf("read");
  const inside = all.filter((prefix) => prefix.startsWith(folder));
  return inside.length ? inside : all;
}

/** The folder that the page opens with. */
export function home() {
  const readable = prefixesOf("read");
  return readable.length === 1 ? readable[0] : "";
}
