// @ts-check
// Recognizes the output of other tools that is a valid map of keys to values, by the rules of `crates/transfer/src/import/detect/wrapped_map.rs`.

import { members } from "../json.js";

/**
 * The fields that identify each kind of object, its highest number of fields, and its description.
 * @type {[string[], number, string][]}
 */
const ENVELOPES = [
  [["action", "node"], 3, "an etcd v2 listing"],
  [["lease_duration", "data"], 12, "a response from Vault"],
  [["apiVersion", "kind"], 8, "a Kubernetes resource"],
  [["success", "errors", "result"], 5, "a response from Cloudflare's API"],
  [["took", "hits"], 8, "a response from Elasticsearch"],
  [["ARN", "SecretString"], 8, "a secret from AWS Secrets Manager"],
  [["cache", "lastExpire"], 2, "a Keyv file"],
  [["__collections__"], 1, "a Firestore export"],
  [["Item"], 2, "a DynamoDB item"],
  [["result"], 1, "an API response"],
  [["data"], 1, "an API response"],
  [["error"], 4, "an error response"],
  [["errors"], 2, "an error response"],
  [["errorCode", "message"], 4, "an error response"],
  [["code", "message"], 3, "an error response"],
  [["title", "status", "detail"], 8, "an error response"],
];

/** @type {(json: string) => boolean} */
const isWrapper = (json) => json.startsWith("{") && ["value", "Value"].some((name) => members(json).has(name));

/**
 * Returns a message if a map resembles something else.
 * @param {Map<string, string>} map
 * @param {string | undefined} rowsField The field that is an array of objects.
 * @returns {string | undefined}
 */
export function mapProblem(map, rowsField) {
  if (map.size === 1 && rowsField !== undefined) return `All rows in ${JSON.stringify(rowsField)} would become a single entry. To store each row, import only the array.`;
  const envelope = ENVELOPES.find(([names, fieldsMax]) => map.size <= fieldsMax && names.every((name) => map.has(name)));
  if (envelope) return `The file looks like ${envelope[2]}, but each of its top-level fields would become an entry. Check the file and extract its keys and values.`;
  const values = [...map.values()].filter((json) => json !== "null");
  if (!values.length || !values.every(isWrapper)) return undefined;
  return "Every value is wrapped in an object, as in the output of wrangler kv bulk get, and the import would keep these wrappers.";
}
