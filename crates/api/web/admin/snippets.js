// Code that reads a key, to copy: curl, and the clients for JavaScript and Python. The token is named by its variable, never by its text.

const shell = (text) => `'${text.replaceAll("'", "'\\''")}'`;
/** A JSON string is a string literal in JavaScript and in Python. */
const literal = JSON.stringify;

/** By language: the code for `{server, key, needsToken}`, where `server` is a URL without a slash at its end. */
export const SNIPPETS = {
  curl({ server, key, needsToken }) {
    const url = `${server}/kv-store/v1/kv/?${new URLSearchParams({ key, raw: true })}`;
    return `curl --fail-with-body ${needsToken ? '-H "Authorization: Bearer $KVSTORE_TOKEN" ' : ""}${shell(url)}`;
  },
  JavaScript: ({ server, key, needsToken }) => `import { KvStore } from "@kvstore/client";

const kv = new KvStore(${literal(server)}${needsToken ? ", { token: process.env.KVSTORE_TOKEN }" : ""});
const entry = await kv.get(${literal(key)});
console.log(entry?.value);
`,
  Python: ({ server, key, needsToken }) => `${needsToken ? "import os\n\n" : ""}from kvstore_client import KvStore

kv = KvStore(${literal(server)}${needsToken ? ', token=os.environ["KVSTORE_TOKEN"]' : ""})
entry = kv.get(${literal(key)})
print(entry.value if entry else None)
`,
};
