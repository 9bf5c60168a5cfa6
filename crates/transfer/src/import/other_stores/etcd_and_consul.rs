//! Reads the exports of other stores: `etcdctl get --prefix "" -w json` and `consul kv export` or
//! its HTTP API. The JSON is streamed one entry at a time.

use anyhow::{Context, bail, ensure};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde::Deserialize;

use super::{ConsulItem, item::encode_item};
use crate::{
    import::{
        batcher::Batcher,
        json_reader::JsonReader,
        loss::{DataLoss, Loss},
        record::{ParsedLine, SourceRecord},
    },
    limits::IMPORT_BATCH_ITEMS_MAX,
};

const NOT_ETCD: &str = "the input is not the JSON output of `etcdctl get --prefix \"\" -w json`";
const NOT_CONSUL: &str =
    "the input is not the JSON output of `consul kv export` or of Consul's `?recurse`";

#[derive(Deserialize)]
#[serde(expecting = "an entry with a key and a value")]
struct EtcdEntry {
    key: String,
    value: Option<String>,
    #[serde(default)]
    lease: i64,
}

/// A summary of the entries of an etcd export that have been read so far.
#[derive(Default)]
struct EtcdTally {
    entries: u64,
    has_values: bool,
}

/// Passes every entry of an etcd export to the batcher.
pub(crate) fn read_etcd(json: &mut JsonReader<'_>, batcher: &mut Batcher) -> anyhow::Result<()> {
    let mut is_etcd_response = false;
    // `count` is the total number of keys in the range, even if the response was limited.
    let mut count = 0;
    let mut tally = EtcdTally::default();

    json.open(b'{').context(NOT_ETCD)?;
    while let Some(name) = json.next_field().context(NOT_ETCD)? {
        is_etcd_response |= matches!(name.as_str(), "header" | "kvs");
        if name == "kvs" {
            read_etcd_entries(json, &mut tally, batcher)?;
            continue;
        }

        let value = json.value().context(NOT_ETCD)?;
        if name == "count" {
            count = serde_json::from_str(value).context(NOT_ETCD)?;
        }
    }
    json.end().context(NOT_ETCD)?;

    // An empty store returns a response with a header but no entries.
    ensure!(is_etcd_response, "{NOT_ETCD}: it has neither \"header\" nor \"kvs\"");

    let EtcdTally { entries, has_values } = tally;
    if count > entries {
        let found = kvstore_text::entries(entries);
        batcher.report_loss(
            Loss::UnseenKeys,
            format!(
                "it contains {found} but reports a count of {count}; export again without --limit \
                 and --count-only"
            ),
        )?;
    }
    if entries > 0 && !has_values {
        report_missing_values(batcher, entries)?;
    }
    Ok(())
}

/// Reads the array `kvs` of an etcd export.
fn read_etcd_entries(
    json: &mut JsonReader<'_>,
    tally: &mut EtcdTally,
    batcher: &mut Batcher,
) -> anyhow::Result<()> {
    json.open(b'[').context(NOT_ETCD)?;

    while let Some(element) = json.next_element().context(NOT_ETCD)? {
        let EtcdEntry { key, value, lease } = parse(element, NOT_ETCD, batcher)?;
        tally.entries += 1;
        tally.has_values |= value.is_some();

        let losses = Vec::from_iter((lease != 0).then_some(DataLoss::EtcdLease));
        push_entry(decode_base64("key", &key), value.as_deref(), losses, batcher)?;

        // Check for missing values now, because the first batch is full and is about to be sent.
        // If the import continues despite them, `read_etcd` reports them at the end.
        let is_first_batch_full = tally.entries == IMPORT_BATCH_ITEMS_MAX as u64;
        if is_first_batch_full && !tally.has_values && batcher.stops_at(Loss::EmptyValues) {
            report_missing_values(batcher, tally.entries)?;
        }
    }
    Ok(())
}

/// Reports an export in which no entry has a value. etcd omits empty values, but `--keys-only`
/// omits all values, and importing those as empty would overwrite existing data.
fn report_missing_values(batcher: &mut Batcher, entries: u64) -> anyhow::Result<()> {
    let entries = kvstore_text::entries(entries);
    let reason = format!("it has {entries} but no values; export again without --keys-only");
    batcher.report_loss(Loss::EmptyValues, reason)
}

/// Passes every entry of a Consul export to the batcher.
pub(crate) fn read_consul(json: &mut JsonReader<'_>, batcher: &mut Batcher) -> anyhow::Result<()> {
    json.open(b'[').context(NOT_CONSUL)?;
    while let Some(element) = json.next_element().context(NOT_CONSUL)? {
        let entry: ConsulItem = parse(element, NOT_CONSUL, batcher)?;
        let losses = entry.losses();
        push_entry(Ok(entry.key.into_bytes()), entry.value.as_deref(), losses, batcher)?;
    }
    json.end().context(NOT_CONSUL)
}

/// Parses one entry of an export. `context` starts the error message if the entry is invalid.
fn parse<'a, E: Deserialize<'a>>(
    element: &'a str,
    context: &str,
    batcher: &mut Batcher,
) -> anyhow::Result<E> {
    serde_json::from_str(element).or_else(|error| {
        // The entries before this one are valid, so store them.
        batcher.flush()?;
        bail!("item {}: {context}: {error}", batcher.next_line())
    })
}

fn push_entry(
    key: Result<Vec<u8>, String>,
    value: Option<&str>,
    losses: Vec<DataLoss>,
    batcher: &mut Batcher,
) -> anyhow::Result<()> {
    let value = decode_base64("value", value.unwrap_or_default());

    let mut json = Vec::new();
    let parsed = match (key, value) {
        (Ok(key), Ok(value)) => encode_item(&key, &value, None, &mut json),
        (Err(reason), _) | (_, Err(reason)) => ParsedLine::Invalid(reason),
    };
    batcher.push(SourceRecord::from_entry(parsed.with_losses(losses)))
}

fn decode_base64(name: &str, text: &str) -> Result<Vec<u8>, String> {
    STANDARD.decode(text).map_err(|error| format!("the {name} is not valid base64: {error}"))
}
