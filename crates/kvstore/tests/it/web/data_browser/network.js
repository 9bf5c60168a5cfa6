// Delays and drops the responses that the page under test receives. The server handles each request as usual.

/** @typedef {{pattern: RegExp, action: "hold" | "drop", skip: number, times: number}} Rule */

const send = window.fetch;

const network = {
  /** @type {Rule[]} Their patterns are matched against a text such as `PUT http://…`. */
  rules: [],
  /** @type {(() => void)[]} Each function delivers a response that is held back. */
  held: [],
  /** @type {string[]} */
  sent: [],
  latencyMs: 0,
};

/** @type {typeof fetch} */
window.fetch = async (url, options) => {
  const request = `${options?.method ?? "GET"} ${url}`;
  network.sent.push(request);

  const rule = network.rules.find(({ pattern, times }) => times > 0 && pattern.test(request));
  const action = rule?.skip === 0 ? rule.action : null;
  if (rule) rule[action ? "times" : "skip"] -= 1;

  const response = await send(url, options);
  if (network.latencyMs) await new Promise((resolve) => { setTimeout(resolve, network.latencyMs); });
  if (action === "drop") throw new TypeError("Failed to fetch");
  if (action === "hold" && network.rules.includes(rule)) await new Promise((resolve) => { network.held.push(resolve); });
  return response;
};

Object.assign(window, { network });
