// Swagger UI on this server's own schema.

import { shownSchema } from "./schema.js";

const dark = matchMedia("(prefers-color-scheme: dark)");
const follow = () => document.documentElement.classList.toggle("dark-mode", dark.matches);
dark.addEventListener("change", follow);
follow();

// The first screen is for the main operations, so only the introduction's first paragraph is open.
const spec = await shownSchema();
spec.info.description = `${spec.info.description.replace("\n\n", "\n\n<details><summary>Conventions and errors</summary>\n\n")}\n\n</details>`;
const main = ["put_value", "read_value", "read_range", "batch", "delete_value"];
const rank = (item) => {
  const index = main.indexOf(item.getIn(["operation", "operationId"]));
  return index < 0 ? main.length : index;
};

SwaggerUIBundle({
  spec,
  operationsSorter: (one, other) => rank(one) - rank(other),
  dom_id: "#docs",
  deepLinking: true,
  docExpansion: "list",
  defaultModelsExpandDepth: 0,
  displayRequestDuration: true,
  // A token that was typed in is forgotten with the page.
  persistAuthorization: false,
  // The validator is another host.
  validatorUrl: null,
  // Each key that is typed draws the page anew, and Markdown takes the longest: it is drawn again only where its text changes.
  plugins: [
    ({ React }) => ({
      wrapComponents: { Markdown: (Markdown) => React.memo(Markdown, (before, after) => before.source === after.source) },
    }),
  ],
});
