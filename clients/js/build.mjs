/**
 * Joins the client's modules into dist/: `kvstore.js`, one file for pages without a bundler, and `cjs/`, the same as CommonJS with types.
 * It knows only the forms of import and export that the client uses, and refuses others.
 */

import { copyFileSync, mkdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";

const IMPORT = /^import (\{[\w, ]+\}) from "(.+)";\n/gm;
const DECLARATION = /^(export )?((?:async function|function|class|const|let) (\w+))/gm;
/** Only comments that fill their lines are removed, which needs no parser. */
const COMMENT = /^ *(\/\/.*|\/\*\*([^*]|\*(?!\/))*\*\/)\n/gm;
const LEADING_SPACE = /^\s+/gm;
const at = (path) => new URL(path, import.meta.url);

/** The text of a module after that of the modules it imports, each once, and the names that it exports. */
function join(path, joined = new Set(), declared = new Set()) {
  joined.add(path);
  const names = [];
  let imported = "";
  const own = readFileSync(at(path), "utf8")
    .replaceAll("\r\n", "\n")
    .replace(IMPORT, (_, members, from) => {
      // The entry points must share their classes, so the default one is never copied into another.
      // `var` lets several modules import the same name.
      if (!from.startsWith("./") || from === "./kvstore.js") return `var ${members.replaceAll(" as ", ": ")} = require("${from}");\n`;
      if (!joined.has(from)) imported += `${join(from, joined, declared).text}\n`;
      return "";
    })
    .replace(/^export \{ ([\w, ]+) \};\n/gm, (_, listed) => (names.push(listed), ""))
    .replace(DECLARATION, (_, isExported, declaration, name) => {
      if (declared.has(name)) throw new Error(`${path}: another module declares ${name} too; rename one`);
      declared.add(name);
      if (isExported) names.push(name);
      return declaration;
    });
  const unknown = /^(import|export)\b.*/m.exec(own);
  if (unknown) throw new Error(`${path}: this form is not known: ${unknown[0]}`);
  // A directive counts only at the start of a file.
  const directive = /^"use client";\n/.exec(own)?.[0] ?? "";
  return { text: directive + imported + own.slice(directive.length), exports: `{ ${names.join(", ")} }` };
}

rmSync(at("dist"), { recursive: true, force: true });
mkdirSync(at("dist/cjs"), { recursive: true });
writeFileSync(at("dist/cjs/package.json"), '{ "type": "commonjs" }\n');
for (const name of ["kvstore", "node", "react"]) {
  const { text, exports } = join(`./${name}.js`);
  if (name === "kvstore") writeFileSync(at("dist/kvstore.js"), `${text.replace(COMMENT, "").replace(LEADING_SPACE, "")}\nexport ${exports};\n`);
  writeFileSync(at(`dist/cjs/${name}.js`), `"use strict";\n${text}\nmodule.exports = ${exports};\n`);
  copyFileSync(at(`${name}.d.ts`), at(`dist/cjs/${name}.d.ts`));
}
