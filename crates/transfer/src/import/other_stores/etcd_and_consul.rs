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
        record::{ParsedLine, SourceRecord, data_loss::DataLoss},
    },
    limits::IMPORT_BATCH_ITEMS_MAX,
};

const NOT_ETCD: &str = "the input is not the JSON output of `etcdctl get --prefix \"\" -w json`";
const NOT_CONSUL: &str =
    "the input is not the JSON output of `consul kv export` or of Consul's `?recurse`";
const LEASE: DataLoss = DataLoss {
    refusal: "has a lease, whose expiry time etcdctl does not export; to store it permanently",
    warning: "had a lease, which was dropped because etcdctl does not export its expiry time",
};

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
        batcher.report_missing(
            count - entries,
            format!(
                "it contains {found} but reports a count of {count}; export again without --limit \
                 and --count-only"
            ),
        )?;
    }
    if entries > 0 && !has_values {
        handle_missing_values(batcher, entries)?;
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

        let data_loss = (lease != 0).then_some(&LEASE);
        push_entry(decode_base64("key", &key), value.as_deref(), data_loss, batcher)?;

        // Check for missing values now, because the first batch is full and is about to be sent.
        // With `--skip-invalid`, they cause only a note, which `read_etcd` prints at the end.
        let is_first_batch_full = tally.entries == IMPORT_BATCH_ITEMS_MAX as u64;
        if is_first_batch_full && !tally.has_values && !batcher.skips_invalid() {
            handle_missing_values(batcher, tally.entries)?;
        }
    }
    Ok(())
}

/// Handles an export in which no entry has a value. etcd omits empty values, but `--keys-only`
/// omits all values, and importing those as empty would overwrite existing data.
fn handle_missing_values(batcher: &Batcher, entries: u64) -> anyhow::Result<()> {
    let entries = kvstore_text::entries(entries);
    if !batcher.skips_invalid() {
        bail!(
            "the input has {entries} but no values; export again without --keys-only, or use \
             --skip-invalid to store empty values"
        );
    }

    batcher.note(format!(
        "the input has {entries} but no values, as if exported with --keys-only; storing empty \
         values because --skip-invalid is set"
    ))
}

/// Passes every entry of a Consul export to the batcher.
pub(crate) fn read_consul(json: &mut JsonReader<'_>, batcher: &mut Batcher) -> anyhow::Result<()> {
    json.open(b'[').context(NOT_CONSUL)?;
    while let Some(element) = json.next_element().context(NOT_CONSUL)? {
        let entry: ConsulItem = parse(element, NOT_CONSUL, batcher)?;
        let data_loss = entry.data_loss();
        push_entry(Ok(entry.key.into_bytes()), entry.value.as_deref(), data_loss, batcher)?;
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
    data_loss: Option<&'static DataLoss>,
    batcher: &mut Batcher,
) -> anyhow::Result<()> {
    let value = decode_base64("value", value.unwrap_or_default());

    let mut json = Vec::new();
    let parsed = match (key, value) {
        (Ok(key), Ok(value)) => encode_item(&key, &value, None, &mut json),
        (Err(reason), _) | (_, Err(reason)) => ParsedLine::Invalid(reason),
    };
    batcher.push(SourceRecord::from_entry(parsed.or_loss(data_loss)))
}

fn decode_base64(name: &str, text: &str) -> Result<Vec<u8>, String> {
    STANDARD.decode(text).map_err(|error| format!("the {name} is not valid base64: {error}"))
}
