// Drawings of one line, 16 by 16.

import { html } from "./preact.js";

const PATHS = {
  add: "M8 3v10M3 8h10",
  bytes: "M3.5 1.5h6l3 3v10h-9zM6 8h.01M8 8h.01M10 8h.01M6 11h.01M8 11h.01M10 11h.01",
  close: "M4 4l8 8M12 4l-8 8",
  copy: "M5.5 5.5v-3h8v8h-3M2.5 5.5h8v8h-8z",
  download: "M8 2.5v7.5M4.5 7L8 10.5 11.5 7M2.5 13.5h11",
  edit: "M2.5 13.5l.7-3 7.8-7.8 2.3 2.3-7.8 7.8zM9.5 4.2l2.3 2.3",
  folder: "M1.5 12.5v-9h4.5l1.5 2h7v7z",
  hash: "M2.5 3h11v10h-11zM6.5 3v10M2.5 6.3h11M2.5 9.7h11",
  json: "M6 3c-1.2 0-1.7.5-1.7 1.6v1.6C4.3 7.3 3.7 8 2.7 8c1 0 1.6.7 1.6 1.8v1.6C4.3 12.5 4.8 13 6 13M10 3c1.2 0 1.7.5 1.7 1.6v1.6c0 1.1.6 1.8 1.6 1.8-1 0-1.6.7-1.6 1.8v1.6c0 1.1-.5 1.6-1.7 1.6",
  key: "M5.5 13.5a3 3 0 1 0 0-6 3 3 0 0 0 0 6zM7.7 8.3l5.8-5.8M11.5 4.5l2 2",
  list: "M3 4h.01M3 8h.01M3 12h.01M6 4h7M6 8h7M6 12h7",
  lock: "M3.5 7.5h9v6h-9zM5.5 7.5V5a2.5 2.5 0 0 1 5 0v2.5",
  more: "M3 8h.01M8 8h.01M13 8h.01",
  number: "M6.5 3l-1 10M10.5 3l-1 10M3.5 6h9.5M3 10h9.5",
  picture: "M2.5 3h11v10h-11zM2.5 11l3.5-3.5 3 3 1.5-1.5 3 3M10.5 6h.01",
  reload: "M13.5 8a5.5 5.5 0 1 1-1.6-3.9M12.5 1.5v3h-3",
  search: "M7 12a5 5 0 1 0 0-10 5 5 0 0 0 0 10zM10.7 10.7L14 14",
  set: "M8 14A6 6 0 1 0 8 2a6 6 0 0 0 0 12zM8 5.5h.01M5.7 9.5h.01M10.3 9.5h.01",
  stream: "M2 5.5c2-2.7 4 2.7 6 0s4 2.7 6 0M2 10.5c2-2.7 4 2.7 6 0s4 2.7 6 0",
  text: "M3 4h10M3 8h10M3 12h6",
  zset: "M4 13v-3M8 13V6.5M12 13V3",
};

export const Icon = ({ name }) => html`<svg class=${`drawing ${name}`} viewBox="0 0 16 16" width="16" height="16" aria-hidden="true">
  <path d=${PATHS[name]} />
</svg>`;
