//! The operations of a random history. They use few keys, values and idempotency keys, so that they
//! often conflict.

#![expect(
    clippy::indexing_slicing,
    reason = "indexes are generated from the lengths of the arrays"
)]

use std::sync::Arc;

use kvstore_types::{
    Condition, Edit, Expiry, IdempotencyKey, Item, Key, KeyRange, MediaType, Mutation, Outcome,
    Patch, Projection, RangeQuery, Revision, Ttl, Value, WriteBatch,
};
use proptest::prelude::*;

/// One step of a history.
#[derive(Debug, Clone)]
pub(super) enum HistoryStep {
    Batch(WriteSpec),
    Read(usize, Projection),
    ReadMany(Vec<usize>),
    RangeQuery(ScanSpec),
    /// Moves the clocks forward or backward by this many microseconds.
    Clock(i64),
    Reopen,
}

/// A description of a write batch.
#[derive(Debug, Clone)]
pub(super) struct WriteSpec {
    items: Vec<(usize, MutationSpec, ConditionSpec)>,
    idempotency: Option<u8>,
}

#[derive(Debug, Clone)]
enum MutationSpec {
    Put {
        size: usize,
        fill: u8,
        ttl: Option<u64>,
    },
    Update {
        size: usize,
        fill: u8,
    },
    Increment(i64),
    /// Changes only the TTL.
    Expire(Option<u64>),
    Delete,
    Check,
}

#[derive(Debug, Clone)]
enum ConditionSpec {
    None,
    Absent,
    Present,
    /// A revision that the history has seen, counting back from the latest.
    Revision(usize),
}

/// A description of a range scan.
#[derive(Debug, Clone)]
pub(super) struct ScanSpec {
    start: Option<usize>,
    end: Option<usize>,
    prefix: Option<usize>,
    after: Option<usize>,
    limit: usize,
    reverse: bool,
    projection: Projection,
}

const KEYS: [&str; 16] = [
    "a",
    "a\u{1}",
    "a/",
    "a/b",
    "aa",
    "b",
    "é",
    "éa",
    "é\u{10ffff}",
    "z",
    "\u{7ff}",
    "\u{ffff}",
    "\u{10000}",
    "\u{10ffff}",
    "0",
    "marker",
];
const PREFIXES: [&str; 7] = ["a", "a/", "é", "\u{ffff}", "\u{10ffff}", "b", "x"];
const SIZES: [usize; 7] = [0, 1, 100, 4095, 4096, 4097, 20_000];

pub(super) fn key(index: usize) -> Key {
    Key::new(KEYS[index]).expect("a valid key")
}

/// Returns a value that repeats one byte. Every fourth fill byte gets a media type.
fn value(size: usize, fill: u8) -> Value {
    let media_type =
        fill.is_multiple_of(4).then(|| MediaType::new(&format!("a/{fill}")).expect("a media type"));
    Value::from_stored(vec![fill; size].into(), media_type)
}

fn to_ttl(seconds: Option<u64>) -> Option<Ttl> {
    seconds.map(|seconds| Ttl::from_seconds(seconds).expect("a valid TTL"))
}

fn patch(edit: Edit, expiry: Expiry) -> Mutation {
    Mutation::Patch(Patch { edit, expiry, value_bytes_max: 100_000 })
}

fn a_key() -> impl Strategy<Value = usize> {
    0..KEYS.len()
}

fn projection() -> impl Strategy<Value = Projection> {
    prop_oneof![Just(Projection::Full), Just(Projection::Header)]
}

fn mutation_spec() -> impl Strategy<Value = MutationSpec> {
    let ttl = prop_oneof![3 => Just(None), 2 => (1..20_u64).prop_map(Some)];
    prop_oneof![
        3 => (prop::sample::select(&SIZES[..]), any::<u8>(), ttl).prop_map(|(size, fill, ttl)| MutationSpec::Put { size, fill, ttl }),
        1 => (prop::sample::select(&SIZES[..]), any::<u8>()).prop_map(|(size, fill)| MutationSpec::Update { size, fill }),
        2 => (-3..10_i64).prop_map(MutationSpec::Increment),
        1 => prop::option::of(1..20_u64).prop_map(MutationSpec::Expire),
        1 => Just(MutationSpec::Delete),
        1 => Just(MutationSpec::Check),
    ]
}

fn condition_spec() -> impl Strategy<Value = ConditionSpec> {
    prop_oneof![6 => Just(ConditionSpec::None), 1 => Just(ConditionSpec::Absent), 1 => Just(ConditionSpec::Present), 2 => (0..6_usize).prop_map(ConditionSpec::Revision)]
}

fn write() -> impl Strategy<Value = WriteSpec> {
    let items = prop_oneof![
        2 => prop::collection::vec((a_key(), mutation_spec(), condition_spec()), 1..=1),
        1 => prop::collection::vec((a_key(), mutation_spec(), condition_spec()), 2..=6),
    ];
    (items, prop::option::weighted(0.3, 0..3_u8))
        .prop_map(|(items, idempotency)| WriteSpec { items, idempotency })
}

fn scan_spec() -> impl Strategy<Value = ScanSpec> {
    let bounds = (
        prop::option::of(a_key()),
        prop::option::of(a_key()),
        prop::option::of(0..PREFIXES.len()),
        prop::option::of(a_key()),
    );
    (bounds, 1..8_usize, any::<bool>(), projection()).prop_map(
        |((start, end, prefix, after), limit, reverse, projection)| ScanSpec {
            start,
            end,
            prefix,
            after,
            limit,
            reverse,
            projection,
        },
    )
}

pub(super) fn op() -> impl Strategy<Value = HistoryStep> {
    prop_oneof![
        12 => write().prop_map(HistoryStep::Batch),
        5 => (a_key(), projection()).prop_map(|(key, projection)| HistoryStep::Read(key, projection)),
        2 => prop::collection::vec(a_key(), 0..8).prop_map(HistoryStep::ReadMany),
        5 => scan_spec().prop_map(HistoryStep::RangeQuery),
        2 => (0..15_000_000_i64).prop_map(HistoryStep::Clock),
        1 => (-20_000_000..0_i64).prop_map(HistoryStep::Clock),
        1 => Just(HistoryStep::Clock(13 * 3600 * 1_000_000)),
        1 => Just(HistoryStep::Reopen),
    ]
}

/// Builds requests from steps, using the revisions that earlier writes returned.
#[derive(Default)]
pub(super) struct RequestBuilder {
    revisions: Vec<Revision>,
}

impl RequestBuilder {
    pub(super) fn record_outcome(&mut self, outcome: &Outcome) {
        if let Outcome::Applied(applied) = outcome {
            self.revisions.push(applied.revision);
        }
    }

    pub(super) fn batch(&self, write: &WriteSpec) -> Arc<WriteBatch> {
        let mut items: Vec<Item> = Vec::new();
        for (index, mutation_spec, condition_spec) in &write.items {
            if items.iter().any(|item| item.key == key(*index)) {
                continue;
            }
            let mutation = match mutation_spec {
                MutationSpec::Delete => Mutation::Delete,
                MutationSpec::Check => Mutation::Check,
                MutationSpec::Update { size, fill } => {
                    Mutation::Update { value: value(*size, *fill) }
                }
                MutationSpec::Put { size, fill, ttl } => {
                    Mutation::Put { value: value(*size, *fill), ttl: to_ttl(*ttl) }
                }
                MutationSpec::Increment(by) => patch(Edit::Increment(*by), Expiry::Keep),
                MutationSpec::Expire(ttl) => patch(Edit::Keep, Expiry::Set(to_ttl(*ttl))),
            };
            items.push(Item {
                key: key(*index),
                mutation,
                condition: self.condition(condition_spec),
            });
        }
        let idempotency = write
            .idempotency
            .map(|number| IdempotencyKey::new(&format!("once-{number}")).expect("a valid key"));
        Arc::new(WriteBatch::new(items, idempotency).expect("a valid batch"))
    }

    fn condition(&self, condition_spec: &ConditionSpec) -> Option<Condition> {
        match condition_spec {
            ConditionSpec::None => None,
            ConditionSpec::Absent => Some(Condition::Absent),
            ConditionSpec::Present => Some(Condition::Present),
            ConditionSpec::Revision(back) => Some(Condition::Revision(
                self.revisions.iter().rev().nth(*back).copied().unwrap_or(Revision(1_000_000)),
            )),
        }
    }

    /// Returns a put to a key that no other step writes.
    pub(super) fn put_to_unused_key(&self) -> Arc<WriteBatch> {
        let mutation = Mutation::Put { value: Value::default(), ttl: None };
        Arc::new(WriteBatch::one(
            Item { key: Key::new("reopened").expect("a valid key"), mutation, condition: None },
            None,
        ))
    }

    pub(super) fn read_range(&self, scan_spec: &ScanSpec) -> RangeQuery {
        let (mut start, mut end) = (scan_spec.start.map(key), scan_spec.end.map(key));
        if start > end && end.is_some() {
            std::mem::swap(&mut start, &mut end);
        }
        let range = KeyRange::new(start, end, scan_spec.prefix.map(|index| PREFIXES[index]))
            .expect("ordered ends");
        RangeQuery {
            after: scan_spec.after.map(key),
            limit: scan_spec.limit,
            reverse: scan_spec.reverse,
            projection: scan_spec.projection,
            ..RangeQuery::of(range)
        }
    }
}
