// JSON as text: the place of a mistake, layout, colours, parts. Numbers keep the digits that they are written with, so nothing here
// makes a JavaScript value of a document and writes that out again.

const SPACE = /[ \t\r\n]*/y;
const SCALAR = /(?:-?(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][+-]?\d+)?|true|false|null)(?![\w.+-])/uy;

const AFTER_END = "unexpected text after the end of the document";

/** The place after the string that begins at `from`; 0 where it has no end. A pattern would run out of stack in a string of megabytes. */
function endOfString(text, from) {
  for (let at = text.indexOf('"', from + 1); at >= 0; at = text.indexOf('"', at + 1)) {
    let before = at - 1;
    while (text[before] === "\\") before -= 1;
    if ((at - before) % 2) return at + 1;
  }
  return 0;
}

function isString(token) {
  try {
    return typeof JSON.parse(token) === "string";
  } catch {
    return false;
  }
}

/** The tokens of valid JSON, each as `{token, index}`: a string, a number or a word, or one sign. */
function* tokens(json) {
  const pattern = /[^\s"{}[\],:]+|\S/g;
  for (let found = pattern.exec(json); found; found = pattern.exec(json)) {
    if (found[0] === '"') pattern.lastIndex = endOfString(json, found.index) || json.length;
    yield { token: json.slice(found.index, pattern.lastIndex), index: found.index };
  }
}

/** The first mistake in a JSON text: `{at, line, column, message}`, or null where it is valid. */
export function mistake(text) {
  const open = [];
  let at = 0;
  const take = (pattern) => {
    pattern.lastIndex = at;
    const found = pattern.exec(text);
    if (found) at += found[0].length;
    return found !== null;
  };
  const takeString = () => {
    const end = text[at] === '"' && endOfString(text, at);
    return end && isString(text.slice(at, end)) && Boolean(at = end);
  };
  const takeSign = (signs) => text[at] !== undefined && signs.includes(text[at]) && Boolean(at += 1);
  const name = () => {
    if (!takeString()) return text[at] === '"' ? badString(text, at) : 'expected a name in double quotes';
    take(SPACE);
    return takeSign(":") ? null : 'expected ":" after the name';
  };
  const scalar = () => {
    if (takeString() || take(SCALAR)) return null;
    if (text[at] === '"') return badString(text, at);
    if (text[at] === "'") return "strings need double quotes";
    if (/^(?:NaN|-?Infinity)/u.test(text.slice(at, at + 9))) return "JSON does not allow NaN or Infinity";
    if (text[at] === "/" || text[at] === "#") return `JSON does not allow comments, but found "${text[at]}"`;
    if (text.startsWith("```", at)) return "Markdown backticks (```) are not valid JSON";
    return text[at] === undefined ? "unexpected end of the document" : "expected a value";
  };
  /** Reads up to the end of the next scalar, or to that of an empty object or array. */
  const next = (isFirst) => {
    take(SPACE);
    if (!isFirst && text[at] === open.at(-1)) return "JSON does not allow a trailing comma";
    for (;;) {
      const wrong = open.at(-1) === "}" ? name() : null;
      if (wrong) return wrong;
      take(SPACE);
      const closer = { "{": "}", "[": "]" }[text[at]];
      if (!closer) return scalar();
      at += 1;
      open.push(closer);
      take(SPACE);
      if (text[at] === closer) return null;
    }
  };
  let message = next(true);
  while (message === null) {
    take(SPACE);
    if (!open.length) {
      if (at === text.length) return null;
      message = AFTER_END;
    } else if (takeSign(open.at(-1))) open.pop();
    else message = takeSign(",") ? next(false) : `expected "," or "${open.at(-1)}"`;
  }
  const lines = text.slice(0, at).split("\n");
  return { at, line: lines.length, column: lines.at(-1).length + 1, message };
}

function badString(text, at) {
  return endOfString(text.slice(at).split("\n", 1)[0], 0) ? "the string has an invalid escape or a control character" : "the string has no closing quote";
}

export const isJson = (text) => mistake(text) === null;

/** The documents that follow each other in a text, each with the line in which it begins. It throws at a mistake, with its place. */
export function documents(text) {
  const found = [];
  for (let [rest, line] = [text, 1]; ;) {
    // Files that were joined have a byte order mark each.
    const [before] = /^\s*/u.exec(rest);
    [rest, line] = [rest.slice(before.length), line + lineBreaks(before)];
    if (!rest) return found;
    const wrong = mistake(rest);
    if (wrong && wrong.message !== AFTER_END) {
      // Among lines of JSON, one that is cut off would be blamed on the next.
      const { line: within, column, message } = (found.length && !lineBreaks(found[0].json) && mistake(rest.split("\n", 1)[0])) || wrong;
      throw new Error(`Line ${line + within - 1}, column ${column}: ${message}.`);
    }
    const json = rest.slice(0, wrong?.at).trimEnd();
    found.push({ json, line });
    [rest, line] = [rest.slice(json.length), line + lineBreaks(json)];
  }
}

const lineBreaks = (text) => text.split("\n").length - 1;

/** A valid document without its line breaks and the white space around them. No string holds a line break. */
export const withoutLineBreaks = (json) => json.split(/[\r\n]/u).map((line) => line.trim()).join("");

/** A valid document with a line for each member. */
export function laidOut(json) {
  const out = [];
  let [depth, before] = [0, ""];
  for (const { token } of tokens(json)) {
    const closes = token === "}" || token === "]";
    if (closes) depth -= 1;
    const isEmpty = closes && (before === "{" || before === "[");
    if (!isEmpty && (closes || before === "{" || before === "[" || before === ",")) out.push("\n", "  ".repeat(depth));
    if (token === "{" || token === "[") depth += 1;
    out.push(token === ":" ? ": " : token);
    before = token;
  }
  return out.join("");
}

/** A valid document on one line, with spaces after signs where the model has them. */
export function onOneLine(json, model) {
  const space = (sign) => {
    for (const { token, index } of tokens(model)) if (token === sign) return /\s/u.test(model[index + 1] ?? "") ? " " : "";
    return "";
  };
  const [afterColon, afterComma] = [space(":"), space(",")];
  return Array.from(tokens(json), ({ token }) => token + (token === ":" ? afterColon : token === "," ? afterComma : "")).join("");
}

/** Parts of a text that may not be valid, each with its class: `[class, text]`. */
export function coloured(text) {
  const parts = [];
  let from = 0;
  for (const found of text.matchAll(/("(?:[^"\\\n]|\\.)*"?)(?=(\s*:)?)|-?\b\d[\w.+-]*|\b(?:true|false|null)\b/gu)) {
    if (found.index > from) parts.push(["", text.slice(from, found.index)]);
    const kind = found[1] ? (found[2] ? "name" : "string") : /^[tfn]/u.test(found[0]) ? "word" : "number";
    parts.push([kind, found[0]]);
    from = found.index + found[0].length;
  }
  parts.push(["", text.slice(from)]);
  return parts;
}

/** What a valid object or array holds, each part as it is written. */
function split(json, trimmed = (text) => text.trim()) {
  const parts = [];
  let [depth, from, colon] = [0, 0, 0];
  for (const { token, index } of tokens(json)) {
    const closes = token === "}" || token === "]";
    if (depth === 1 && (closes || token === ",")) {
      const value = trimmed(json.slice(colon ? colon + 1 : from, index));
      if (value) parts.push([colon ? json.slice(from, colon) : "", value]);
      [from, colon] = [index + 1, 0];
    } else if (depth === 1 && token === ":") colon = index;
    if (closes) depth -= 1;
    else if (token === "{" || token === "[") {
      depth += 1;
      if (depth === 1) from = index + 1;
    }
  }
  return parts;
}

/** The `[name, JSON text]` of each member of an object, including those whose name is repeated. */
export const memberList = (json) => split(json).map(([name, value]) => [JSON.parse(name), value]);
/** The members of an object: a Map of names and JSON texts. */
export const members = (json) => new Map(memberList(json));
/** The same with the white space around each text: in an answer of the server it is a part of the stored document. */
export const verbatimMembers = (json) => new Map(split(json, (text) => text).map(([name, value]) => [JSON.parse(name), value]));
/** The elements of an array, as JSON texts. */
export const elements = (json) => split(json).map(([, value]) => value);
/** An object of such members. */
export const object = (parts) => `{${[...parts].map(([name, value]) => `${JSON.stringify(name)}:${value}`).join()}}`;
