// The nodes of a cluster, as the one that answers sees them, and the command that replaces a lost one.

import * as api from "./api.js";
import { copy } from "./clipboard.js";
import { html, useEffect, useState } from "./preact.js";

/** As REPLICA_NODES has it. */
const address = (url) => url.replace(/^http:\/\//u, "");

function since(milliseconds) {
  if (milliseconds === null) return "none yet";
  const seconds = Math.round(milliseconds / 1000);
  if (seconds < 2) return "now";
  if (seconds < 120) return `${seconds} s ago`;
  return seconds < 7200 ? `${Math.round(seconds / 60)} min ago` : `${Math.round(seconds / 3600)} h ago`;
}

function problem(cluster, nodes, lost) {
  if (cluster.has_quorum) return "";
  const voters = nodes.filter((node) => node.role !== "learner" && !lost.includes(node));
  if (voters.length >= cluster.required_for_quorum) return "The cluster has no leader. An election is in progress.";
  return "A majority of the nodes is down, so writes are rejected. Restart them. If they are permanently lost, see kvstore cluster recover --help";
}

const Tag = ({ children }) => html`<span class="tag">${children}</span>`;

function Node({ node: { url, role, lag, last_contact_ms: contact }, hasQuorum, isOwn, isLost }) {
  return html`<tr class=${isLost && "lost"}>
    <th scope="row">${address(url)}${isOwn && html`<${Tag}>this node<//>`}${isLost && html`<${Tag}>unreachable<//>`}</th>
    <td>${role === "leader" && !hasQuorum ? "former leader" : role}</td>
    <td>${lag === null ? "unknown" : lag.toLocaleString("en")}</td>
    <td>${isOwn ? "now" : since(contact)}</td>
  </tr>`;
}

function Replacement({ node: { id, url } }) {
  const command = `kvstore cluster replace ${id} NEW_NODE_URL --url ${location.origin}`;
  return html`<section>
    <p><strong>${address(url)}</strong> does not respond. If its machine or its data is lost, start an empty node, and run:</p>
    <div class="to-run"><code tabindex="0">${command}</code><button type="button" onClick=${() => copy(command, "Command")}>Copy</button></div>
  </section>`;
}

/** `cluster` is what health says of it; the nodes are asked for with each new one. */
export function Nodes({ cluster }) {
  const [nodes, show] = useState([]);
  useEffect(() => { if (cluster?.replication_enabled) api.nodes().then(show, () => {}); }, [cluster]);
  const isSilent = ({ url }) => cluster.nodes.some((node) => node.state === "silent" && node.url.startsWith(`${url}/`));
  const [own, ...others] = nodes;
  const lost = others.filter(isSilent);
  // In the same order at every node: behind a load balancer another one may answer each time.
  const all = nodes.toSorted((one, other) => one.url.localeCompare(other.url, undefined, { numeric: true }));
  const wrong = cluster && (cluster.replication_enabled ? own && problem(cluster, all, lost) : "This node is not in a cluster.");
  return html`<main class="table">
    <h1>Nodes</h1>
    <p id="nodes-problem" role="status">${wrong}</p>
    ${own && html`<table>
      <thead><tr><th scope="col">Address</th><th scope="col">Role</th><th scope="col">Entries behind</th><th scope="col">Last contact</th></tr></thead>
      <tbody id="nodes-list">${all.map((node) => html`
        <${Node} key=${node.id} node=${node} hasQuorum=${cluster.has_quorum} isOwn=${node === own} isLost=${lost.includes(node)} />`)}</tbody>
    </table>`}
    <div id="nodes-lost">${cluster?.has_quorum && lost.map((node) => html`<${Replacement} key=${node.id} node=${node} />`)}</div>
  </main>`;
}
