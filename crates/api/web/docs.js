// Swagger UI on this server's own schema.

import { shownSchema } from "./schema.js";

const dark = matchMedia("(prefers-color-scheme: dark)");
const follow = () => document.documentElement.classList.toggle("dark-mode", dark.matches);
dark.addEventListener("change", follow);
follow();

SwaggerUIBundle({
  spec: await shownSchema(),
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
