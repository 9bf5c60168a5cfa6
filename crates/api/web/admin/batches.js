// Items cut into batches that the server takes.

const BATCH_CHARS = 1 << 20;
const BATCH_ITEMS = 500;

/** The JSON of an item, with its expiry time. `expiresAt` is in milliseconds since 1970. */
export const itemOf = ({ json, expiresAt }) => (expiresAt ? `${json.slice(0, -1)},"expires_at":"${new Date(expiresAt).toISOString()}"}` : json);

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
