/** Decides whether a server bypasses the proxy, by the rules that all clients share. Node.js itself does not understand networks. */

import { BlockList, isIP } from "node:net";

const LOOPBACK_ENTRIES = "localhost,127.0.0.0/8,0.0.0.0,::1,::,::ffff:127.0.0.0/104";

/**
 * @param {URL} server
 * @param {string} noProxy The value of `NO_PROXY`.
 * @returns {boolean}
 */
export function bypassesProxy(server, noProxy) {
  const host = server.hostname.replace(/^\[|\]$|\.$/g, "");
  const port = server.port || (server.protocol === "https:" ? "443" : "80");

  const entries = `${LOOPBACK_ENTRIES},${noProxy}`.toLowerCase().split(/[\s,]+/);
  return entries.some((entry) => entry === "*" || matchesEntry(host, port, entry.replace(/^.*:\/\/|\/+$/g, "")));
}

/** @type {(host: string, port: string, entry: string) => boolean} */
function matchesEntry(host, port, entry) {
  // The last group of an IPv6 address is not a port, unless the address is in brackets.
  const [, name = entry, onlyPort = port] = /^([^:]*|\[.*\]):([^:]*)$/.exec(entry) ?? [];
  if (onlyPort !== port) return false;
  if (isIP(host)) return isInNetwork(host, name.replace(/[[\]]/g, ""));

  const domain = name.replace(/^[*.]+|\.+$/g, "");
  return domain !== "" && `.${host}`.endsWith(`.${domain}`);
}

/** @type {(address: string, network: string) => boolean} */
function isInNetwork(address, network) {
  const [family, width] = isIP(address) === 4 ? /** @type {const} */ (["ipv4", 32]) : /** @type {const} */ (["ipv6", 128]);
  const [start, bits = `${width}`] = network.split("/");
  if (isIP(start) !== isIP(address) || !/^\d+$/.test(bits) || Number(bits) > width) return false;

  const list = new BlockList();
  list.addSubnet(start, Number(bits), family);
  return list.check(address, family);
}
