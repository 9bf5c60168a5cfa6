// ReDoc on this server's own schema, in the colours of pages.css and the fonts of the machine that reads it.

import { shownSchema } from "./schema.js";

const sans = 'system-ui, -apple-system, "Segoe UI", Roboto, "Liberation Sans", sans-serif';
const mono = 'ui-monospace, "SF Mono", Menlo, "DejaVu Sans Mono", monospace';
const dark = matchMedia("(prefers-color-scheme: dark)");

/** ReDoc computes shades of its colours, so it needs their values. */
function theme() {
  const style = getComputedStyle(document.documentElement);
  const names = ["accent", "ink", "quiet", "line", "ground", "card", "code", "code-ink"];
  const [accent, ink, quiet, line, ground, card, code, codeInk] = names.map((name) => style.getPropertyValue(`--${name}`).trim());
  const response = (color) => ({ color, backgroundColor: `${color}14`, tabTextColor: color });
  return {
    colors: {
      primary: { main: accent },
      text: { primary: ink, secondary: quiet },
      border: { dark: line, light: line },
      ...dark.matches && {
        error: { main: "#ff9a8f" },
        gray: { 50: ground, 100: ground },
        responses: { success: response("#8fd6a9"), error: response("#ff9a8f"), redirect: response("#f2b27a"), info: response("#8fbcff") },
      },
    },
    schema: { nestedBackground: ground, linesColor: line, typeNameColor: quiet, typeTitleColor: quiet },
    sidebar: { backgroundColor: ground, textColor: ink, activeTextColor: accent },
    rightPanel: { backgroundColor: dark.matches ? "#202a29" : "#22302f", textColor: codeInk, servers: { overlay: { backgroundColor: card, textColor: ink }, url: { backgroundColor: ground } } },
    codeBlock: { backgroundColor: code },
    fab: { backgroundColor: card, color: accent },
    typography: { fontFamily: sans, headings: { fontFamily: sans }, code: { fontFamily: mono, color: ink, backgroundColor: ground }, links: { color: accent, visited: accent, hover: ink } },
  };
}

const schema = await shownSchema();
// The bar leads to the whole document.
const options = { hideDownloadButtons: true, expandResponses: "200,201", jsonSampleExpandLevel: 3, scrollYOffset: ".bar" };
Redoc.init(schema, { ...options, theme: theme() }, document.getElementById("redoc"));
// ReDoc takes its theme once. The address has the section that is being read.
dark.addEventListener("change", () => location.reload());
