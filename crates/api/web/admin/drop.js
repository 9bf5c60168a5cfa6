// Files that are dropped onto a part of the page.

import { isJsonType } from "./media-types.js";
import { useRef, useState } from "./preact.js";

const hasFiles = (event) => event.dataTransfer.types.includes("Files");

/** The events of the part, and whether files are held over it. The first part that takes them is the only one. */
export function useDrop(take) {
  const [isOver, hold] = useState(false);
  const depth = useRef(0);
  const step = (change) => (event) => {
    if (!hasFiles(event)) return;
    depth.current = Math.max(0, depth.current + change);
    hold(depth.current > 0);
  };
  const drop = (event) => {
    if (!hasFiles(event)) return;
    event.preventDefault();
    event.stopPropagation();
    depth.current = 0;
    hold(false);
    take(...event.dataTransfer.files);
  };
  const over = (event) => { if (hasFiles(event)) event.preventDefault(); };
  return { isOver, events: { onDragEnter: step(1), onDragLeave: step(-1), onDragOver: over, onDrop: drop } };
}

/** The media type under which a file is stored. JSON has no byte order mark, so such a file gets no type and keeps all its bytes. */
export async function typeOfFile(file, fallback) {
  const type = file.type || fallback;
  const first = String.fromCharCode(...new Uint8Array(await file.slice(0, 3).arrayBuffer()));
  return isJsonType(type) && /^(?:\xef\xbb\xbf|\xff\xfe|\xfe\xff)/u.test(first) ? "" : type;
}

/** Lets the user choose files, and gives them. */
export function choose({ multiple = false } = {}) {
  return new Promise((chosen) => {
    const input = Object.assign(document.createElement("input"), { type: "file", multiple });
    input.addEventListener("change", () => chosen([...input.files]));
    input.addEventListener("cancel", () => chosen([]));
    input.click();
  });
}
