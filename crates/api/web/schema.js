// The OpenAPI document as Swagger UI and ReDoc show it.

/** Without the HEAD operations, which repeat those of GET, and for the path by which this page came. */
export async function shownSchema() {
  const schema = await (await fetch("../schema/")).json();
  for (const operations of Object.values(schema.paths)) {
    delete operations.head;
    for (const operation of Object.values(operations)) {
      const extra = operation["x-parameters"];
      const own = operation.parameters ?? [];
      if (extra) operation.parameters = [...own.filter((one) => one.in !== "header"), ...extra, ...own.filter((one) => one.in === "header")];
    }
  }
  const first = ["kv/{key}", "kv", "kv/batch", "read", "changes"].map((path) => [`/kv-store/v1/${path}/`, null]);
  schema.paths = { ...Object.fromEntries(first), ...schema.paths };
  schema.info.description += "\n\nEvery GET operation also accepts HEAD, which returns only the headers. The [schema](../schema/) lists those operations too.";
  schema.servers[0].url = new URL("../..", location.href).href.slice(0, -1);
  return schema;
}
