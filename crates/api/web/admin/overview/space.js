// @ts-check
// Shows the results of a scan: the largest folders and keys, and the panel of queues.

import { home } from "../access.js";
import { html } from "../preact.js";
import { escapeName } from "../redis/escapes.js";
import { Meter } from "../rows.js";
import { counted, size, visible } from "../words.js";
import { Panel, Table, keyLink, typeName } from "./parts.js";
import { Queues } from "./queues.js";
import { ROWS, add, useScan } from "./usage.js";

/** @import { Totals } from "./usage.js" */

/** @returns {unknown} */
export function Space() {
  const { prefix, usage, error, isRunning, start, pause, resume } = useScan(home());
  /** @type {(name: unknown, totals: Totals) => unknown[]} */
  const row = (name, { keys, bytes, keys_without_ttl: lasting }) => [
    name, html`<div><${Meter} part=${bytes} whole=${usage.bytes} /></div>`, size(bytes), keys.toLocaleString("en"), lasting.toLocaleString("en"),
  ];
  const folders = usage.folders.slice(0, ROWS);
  const rows = folders.map((folder) => row(
    html`<button type="button" class="plain" title=${escapeName(folder.prefix)} onClick=${() => start(folder.prefix)}>${visible(folder.prefix)}</button>`, folder));
  const rest = folders.reduce((left, folder) => add(left, folder, -1), /** @type {Totals} */ (usage));
  if (rest.keys) rows.push(row(html`<em>${folders.length ? "Other keys" : "All keys"}</em>`, rest));

  const scope = html`<span>${prefix && html` under <code>${visible(prefix)}</code>`}${usage.has_more && " so far"}</span>`;
  const [label, action] = isRunning ? ["Stop", pause] : usage.has_more ? ["Continue", resume] : ["Scan again", () => start(prefix)];
  const controls = html`
    <span>${size(usage.bytes)} in ${counted(usage.keys, "key")}${scope}</span>
    ${prefix !== home() && html`<button type="button" onClick=${() => start(home())}>All folders</button>`}
    <button type="button" id="scan" onClick=${action}>${label}</button>`;
  const empty = isRunning ? "Scanning…" : "No keys were found.";
  return html`
    <${Panel} id="space" title="Space by folder" aside=${controls} error=${error}>
      <${Table} columns=${{ Folder: "subject", Share: "share optional", Size: "figure", Keys: "figure", "No TTL": "figure" }} rows=${rows} empty=${empty} />
      ${usage.keys > 0 && html`<p class="note">Sizes include key names and are measured before compression. The size on disk also includes the log and reserved space.</p>`}
    <//>
    <div class="panels">
      <${Queues} folder=${prefix} longest=${usage.longest} active=${usage.active} scope=${scope} isScanning=${isRunning} isScanned=${!usage.has_more} />
      <${Panel} id="largest" title="Largest keys" aside=${scope}>
        <${Table} columns=${{ Key: "subject", Type: "optional", Size: "figure" }} empty=${empty}
          rows=${usage.largest.map(({ key, type, bytes }) => [keyLink(key), typeName(type), size(bytes)])} />
        ${usage.keys > 0 && html`<p class="note">Each size includes the key's name and its value. For a collection, the value is its elements, scores and consumer groups.</p>`}
      <//>
    </div>`;
}
