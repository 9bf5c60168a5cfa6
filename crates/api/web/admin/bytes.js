// Values as bytes: whether they are text or a picture, as hexadecimal digits, as files.

/** The pictures that browsers draw and that can hold no script, each with its first bytes. */
const PICTURES = {
  "image/png": /^\x89PNG\r\n/u,
  "image/jpeg": /^\xff\xd8\xff/u,
  "image/gif": /^GIF8[79]a/u,
  "image/webp": /^RIFF.{4}WEBP/su,
  "image/avif": /^.{4}ftypavi[fs]/su,
};
const HEX_BYTES = 16 << 10;
/** A multiple of three, so that pieces join without padding. */
const BASE64_PIECE_BYTES = 24 << 10;

/** The media type of a picture, or null. A value without a type of its own is known by its first bytes. */
export function pictureType(type, bytes) {
  if (type && type !== "application/octet-stream") return Object.hasOwn(PICTURES, type) ? type : null;
  const first = String.fromCharCode(...bytes.subarray(0, 12));
  return Object.keys(PICTURES).find((picture) => PICTURES[picture].test(first)) ?? null;
}

/** The bytes as text, or null where they are none. */
export function text(bytes) {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
  } catch {
    return null;
  }
}

/** Returns whether a text has more than this many bytes in UTF-8, which needs at most three for each unit of a string. */
export const isLongerThan = (value, bytes) => value.length > bytes || (value.length * 3 > bytes && new TextEncoder().encode(value).length > bytes);

export function hex(bytes) {
  const rows = [];
  for (let from = 0; from < Math.min(bytes.length, HEX_BYTES); from += 16) {
    const part = [...bytes.subarray(from, from + 16)];
    const shown = part.map((byte) => (byte > 0x1f && byte < 0x7f ? String.fromCharCode(byte) : "·")).join("");
    const digits = part.map((byte) => byte.toString(16).padStart(2, "0")).join(" ");
    rows.push(`${from.toString(16).padStart(6, "0")}  ${digits.padEnd(47)}  ${shown}`);
  }
  if (bytes.length > HEX_BYTES) rows.push(`… ${bytes.length - HEX_BYTES} more bytes`);
  return rows.join("\n");
}

export function base64(bytes) {
  const parts = [];
  for (let from = 0; from < bytes.length; from += BASE64_PIECE_BYTES) parts.push(btoa(String.fromCharCode(...bytes.subarray(from, from + BASE64_PIECE_BYTES))));
  return parts.join("");
}

export const base64OfText = (value) => base64(new TextEncoder().encode(value));

export const fromBase64 = (digits) => Uint8Array.from(atob(digits), (character) => character.charCodeAt(0));

export function saveFile(blob, name) {
  const link = document.createElement("a");
  link.href = URL.createObjectURL(blob);
  link.download = name;
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000);
}
