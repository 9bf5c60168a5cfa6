// Pages reach the store under their own origin, so they need no CORS. The API's paths end with a slash, which has to stay.
const store = process.env.KVSTORE_URL ?? "http://127.0.0.1:8000";

export default {
  skipTrailingSlashRedirect: true,
  rewrites: async () => [{ source: "/kv-store/v1/:path*", destination: `${store}/kv-store/v1/:path*/` }],
};
