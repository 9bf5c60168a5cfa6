// @ts-check
// Code that reads the elements of a collection. The client libraries would return only its head, so the code calls the HTTP API.

/** @typedef {{server: string, key: string, needsToken: boolean}} Target */

/**
 * The result contains no quotes, because `URLSearchParams` encodes them.
 * @param {Target} target
 * @returns {string}
 */
const urlOf = ({ server, key }) => `${server.replaceAll("'", "%27")}/kv-store/v1/elements/?${new URLSearchParams({ key })}`;

/** @type {Record<string, (target: Target) => string>} */
export const COLLECTION_SNIPPETS = {
  curl: (target) => `curl --fail-with-body ${target.needsToken ? '-H "Authorization: Bearer $KVSTORE_TOKEN" ' : ""}'${urlOf(target)}'
# If the response has a next_cursor, pass it as the parameter cursor to read the next page.`,
  JavaScript: (target) => `const url = new URL("${urlOf(target)}");
for (;;) {
  const response = await fetch(url${target.needsToken ? ", { headers: { Authorization: `Bearer ${process.env.KVSTORE_TOKEN}` } }" : ""});
  if (!response.ok) throw new Error(await response.text());
  const page = await response.json();
  for (const element of page.elements) console.log(element);
  if (!page.next_cursor) break;
  url.searchParams.set("cursor", page.next_cursor);
}
`,
  Python: (target) => `import json
${target.needsToken ? "import os\n" : ""}from urllib.parse import quote
from urllib.request import Request, urlopen

url = "${urlOf(target)}"
headers = ${target.needsToken ? '{"Authorization": "Bearer " + os.environ["KVSTORE_TOKEN"]}' : "{}"}
cursor = ""
while True:
    with urlopen(Request(url + cursor, headers=headers)) as response:
        page = json.load(response)
    for element in page["elements"]:
        print(element)
    if not page.get("next_cursor"):
        break
    cursor = "&cursor=" + quote(page["next_cursor"], safe="")
`,
};
