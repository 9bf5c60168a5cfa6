/** The entry point for Node.js has the same API as the default one. */
export * from "./kvstore.js";
