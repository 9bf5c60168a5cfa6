// Runs the shared cases of tables in the data browser's page, against its server. Gives a line for each case that fails.
async (cases) => {
  const names = ["api", "batches", "bytes", "stored", "transfer/export", "transfer/import"];
  const [api, { itemOf }, { base64, base64OfText, fromBase64 }, { parseEntry }, { asTable }, { decode, examine, read }] =
    await Promise.all(names.map((name) => import(`/kv-store/assets/admin/${name}.js`)));

  /** An entry of a case as `[key, bytes, type, expires]`. */
  const wanted = (entry) =>
    [entry.key, entry.base64 ?? base64OfText(entry.json ?? entry.text), entry.json ? "application/json" : entry.content_type, Boolean(entry.expires)];

  async function replaceAll(items) {
    await api.deleteRange("", () => {});
    if (items.length) await api.batch(items);
  }

  async function checkImport(bytes, options, { entries, warns = [], file = "table.csv" }) {
    const text = decode(bytes);
    const { all, warnings } = read(text, examine(text, file, options), options);
    await replaceAll(all.map(itemOf));
    const { results } = await api.keys({});
    const found = await Promise.all(results.map(async ({ key, content_type: type, expires_at: end }) => [key, base64((await api.read(key)).bytes), type, Boolean(end)]));
    if (JSON.stringify(found) !== JSON.stringify(entries?.map(wanted))) throw new Error(`it stored ${all.map(itemOf)}`);
    const parts = [warns].flat().map((part) => part.toLowerCase());
    if (parts.length ? !parts.every((part) => warnings.join().toLowerCase().includes(part)) : warnings.length) throw new Error(`its warnings are [${warnings}]`);
  }

  async function checkExport({ entries, options, text }) {
    await replaceAll(entries.map(wanted).map(([key, value, type]) => JSON.stringify({ key, value, encoding: "base64", content_type: type })));
    const written = asTable((await Array.fromAsync(api.entriesBelow(""))).map(parseEntry), options).join("");
    if (written !== text) throw new Error(`it wrote ${JSON.stringify(written)}`);
    await checkImport(new TextEncoder().encode(text), {}, { entries });
  }

  const faults = [];
  for (const one of cases.import) {
    const bytes = one.base64 ? fromBase64(one.base64) : new TextEncoder().encode(one.text);
    await checkImport(bytes, one.options ?? {}, one).catch(({ message }) => {
      const isExpected = !message.startsWith("it stored") && one.refused?.every((part) => message.toLowerCase().includes(part.toLowerCase()));
      const loss = one.accepted?.flag?.match(/^--accept-loss=(.+)/u)?.[1];
      if (!isExpected || (loss && !message.includes(`--accept-loss ${loss}`))) faults.push(`import, ${one.name}: ${message}`);
    });
  }
  for (const one of cases.export) await checkExport(one).catch(({ message }) => faults.push(`export, ${one.name}: ${message}`));
  return faults;
}
