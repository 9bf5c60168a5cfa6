// Items cut into batches that the server takes.

const BATCH_CHARS = 1 << 20;
const BATCH_ITEMS = 500;

/** The JSON of an item, with its expiry time. `expiresAt` is text in RFC 3339, because a `Date` would lose its microseconds. */
export const itemOf = ({ json, expiresAt }) => (expiresAt ? `${json.slice(0, -1)},"expires_at":"${expiresAt}"}` : json);

/** Returns whether such an expiry time has passed. */
export const hasPassed = (expiresAt) => Date.parse(expiresAt) <= Date.now();

/** Parts of a list of `{json}`, in order. A large item is a part of its own. */
export function* batches(items) {
  let [part, chars] = [[], 0];
  for (const item of items) {
    if (part.length && (part.length === BATCH_ITEMS || chars + item.json.length > BATCH_CHARS)) {
      yield part;
      [part, chars] = [[], 0];
    }
    part.push(item);
    chars += item.json.length;
  }
  if (part.length) yield part;
}
