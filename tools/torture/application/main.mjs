// The application of the soak test. It runs until SIGTERM, and then checks that nothing was lost.

import { documents, prepare, uploads } from "./content.mjs";
import { closeRequests } from "./load.mjs";
import { jobs, messages } from "./queues.mjs";
import { pageViews } from "./site.mjs";

const url = process.env.REDIS_URL;
await prepare();
console.log("the load has started");
await Promise.all([documents(), uploads(), pageViews(url), jobs(url), messages(url)]);
await closeRequests();
console.log("the checks are complete");
process.exit(0);
