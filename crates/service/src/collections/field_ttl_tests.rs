//! Tests hashes with field TTLs against a model, on a clock that the tests advance.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use kvstore_storage::{Budget, ManualClock, TimeLimits};
use kvstore_structures::{
    Caller, Collection, CollectionSettings, FieldDeadline, FieldTtl, TransactionView, ViewError,
    limits::REMINDER_HORIZON_MINUTES, part_keys::reminder_keys_until,
};
use kvstore_types::{
    CollectionKind, Condition, Consistency, Edit, Expiry, Item, Key, KeyRange, MediaType, Mutation,
    Patch, Projection, RangeQuery, Timestamp, WriteBatch,
};
use proptest::prelude::*;

use super::{pagination::read_elements_page, *};
use crate::{
    BatchExtras, BatchOutcome, ResourceDemand, Service, ServiceLimits, limits::RECLAIMED_FIELDS_MAX,
};

const START_MS: u64 = 1_800_000_000_000;
const DAY_MS: u64 = 86_400_000;
/// The sizes of pages at which a hash is always paged, soon paged, and mostly inline.
const PAGE_SIZES: [usize; 3] = [64, 200, 1_800];

struct Fixture {
    service: Service,
    clock: Arc<ManualClock>,
    runtime: tokio::runtime::Runtime,
    now_ms: u64,
}

impl Fixture {
    fn new(page_bytes: usize) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let clock = Arc::new(ManualClock::at(Timestamp::from_micros(START_MS as i64 * 1_000)));
        let store = kvstore_embedded::open_memory(Arc::clone(&clock) as _, None).unwrap();

        let limits = ServiceLimits { time: TimeLimits::LONG, ..ServiceLimits::default() };
        let settings = CollectionSettings { page_bytes, ..CollectionSettings::default() };
        let service =
            Service::new(store, Budget::default(), limits).with_collection_settings(settings);
        Self { service, clock, runtime, now_ms: START_MS }
    }

    fn transact<T: Send + 'static>(
        &self,
        body: impl FnMut(&mut TransactionView) -> Result<T, ViewError> + Send + 'static,
    ) -> T {
        let caller = Arc::clone(Caller::unrestricted());
        self.runtime.block_on(self.service.transact_on_key(caller, key(), 1, body)).unwrap()
    }

    /// Changes the hash. A JSON object is converted first, as the Redis commands do.
    fn update<T: Send + 'static>(
        &self,
        mut edit: impl FnMut(&mut Collection, &mut TransactionView) -> Result<T, ViewError>
        + Send
        + 'static,
    ) -> T {
        self.transact(move |view| {
            let mut hash = match view.get(&key(), Projection::Full)? {
                Some(value) if value.media_type != Some(MediaType::json()) => {
                    Collection::open_for_write(view, key(), CollectionKind::Hash)?
                }
                document => {
                    let mut hash = Collection::empty_with_field_ttls(key(), None);
                    let fields: BTreeMap<String, String> = document
                        .map(|value| serde_json::from_slice(&value.bytes).unwrap())
                        .unwrap_or_default();
                    for (field, value) in fields {
                        hash.append_field(view, field.as_bytes(), value.as_bytes())?;
                    }
                    hash
                }
            };

            let result = edit(&mut hash, view)?;
            hash.save(view)?;
            Ok(result)
        })
    }

    fn set(&self, fields: impl Iterator<Item = String>, ttl: FieldTtl) {
        let fields: Vec<String> = fields.collect();
        self.update(move |hash, view| {
            for field in &fields {
                hash.set_field(view, field.as_bytes(), b"value", ttl)?;
            }
            Ok(())
        });
    }

    fn advance(&mut self, millis: u64) {
        self.clock.advance(Duration::from_millis(millis));
        self.now_ms += millis;
    }

    fn reclaim(&self) {
        self.runtime.block_on(self.service.reclaim_fields(None)).unwrap();
    }

    fn count(&self, range: KeyRange) -> usize {
        let query = RangeQuery::of(range);
        let read = self.service.store.read_range(&query, Consistency::Linearizable);
        self.runtime.block_on(read).unwrap().value.entries.len()
    }

    fn reminders(&self) -> usize {
        self.count(reminder_keys_until(FieldDeadline::MILLIS_MAX))
    }

    fn revision(&self) -> u64 {
        let key = key();
        let read = self.service.store.read(&key, Projection::Header, Consistency::Linearizable);
        self.runtime.block_on(read).unwrap().unwrap().header.revision.0
    }

    fn after(&self, millis: u64) -> FieldTtl {
        FieldTtl::Until(FieldDeadline::from_millis(self.now_ms + millis).unwrap())
    }
}

fn key() -> Key {
    Key::new("hash").unwrap()
}

/// The value and the deadline of each field.
type Model = BTreeMap<String, (String, Option<FieldDeadline>)>;

#[derive(Debug, Clone)]
enum Step {
    Set { field: u8, length: usize, ttl: Choice },
    SetTtl { field: u8, ttl: Choice },
    Remove { field: u8 },
    Advance { millis: u64 },
    Reclaim,
}

#[derive(Debug, Clone, Copy)]
enum Choice {
    Keep,
    Persist,
    After(u64),
}

fn any_step() -> impl Strategy<Value = Step> {
    let field = || 0..12_u8;
    let ttl = || {
        prop_oneof![
            1 => Just(Choice::Keep),
            1 => Just(Choice::Persist),
            4 => prop::sample::select(vec![0, 1, 300, 1_000, 5_000, DAY_MS]).prop_map(Choice::After),
        ]
    };
    prop_oneof![
        6 => (field(), prop::sample::select(vec![1, 30, 700]), ttl())
            .prop_map(|(field, length, ttl)| Step::Set { field, length, ttl }),
        4 => (field(), ttl()).prop_map(|(field, ttl)| Step::SetTtl { field, ttl }),
        1 => field().prop_map(|field| Step::Remove { field }),
        2 => prop::sample::select(vec![1, 299, 700, 4_000]).prop_map(|millis| Step::Advance { millis }),
        2 => Just(Step::Reclaim),
    ]
}

/// Some names need an escape in JSON, which an inline head looks up in another way.
fn name(field: u8) -> String {
    if field == 0 { "quote\"".into() } else { format!("f{field}") }
}

fn apply(fixture: &mut Fixture, model: &mut Model, step: &Step) {
    let ttl_of = |choice| match choice {
        Choice::Keep => FieldTtl::Keep,
        Choice::Persist => FieldTtl::Persist,
        Choice::After(millis) => fixture.after(millis),
    };
    let deadline_of = |ttl, old: Option<FieldDeadline>| match ttl {
        FieldTtl::Keep => old,
        FieldTtl::Persist => None,
        FieldTtl::Until(deadline) => Some(deadline),
    };

    match *step {
        Step::Set { field, length, ttl } => {
            let ttl = ttl_of(ttl);
            let is_new = fixture.update(move |hash, view| {
                hash.set_field(view, name(field).as_bytes(), &vec![b'v'; length], ttl)
            });
            let old = model.remove(&name(field));
            assert_eq!(is_new, old.is_none());
            model.insert(
                name(field),
                ("v".repeat(length), deadline_of(ttl, old.and_then(|old| old.1))),
            );
        }
        Step::SetTtl { field, ttl } => {
            let ttl = ttl_of(ttl);
            fixture.update(move |hash, view| hash.set_field_ttl(view, name(field).as_bytes(), ttl));
            if let Some((_, deadline)) = model.get_mut(&name(field)) {
                *deadline = deadline_of(ttl, *deadline);
            }
        }
        Step::Remove { field } => {
            let existed =
                fixture.update(move |hash, view| hash.remove_field(view, name(field).as_bytes()));
            assert_eq!(existed, model.remove(&name(field)).is_some());
        }
        Step::Advance { millis } => fixture.advance(millis),
        Step::Reclaim => fixture.reclaim(),
    }

    model.retain(|_, (_, deadline)| deadline.is_none_or(|it| it.as_millis() > fixture.now_ms));
}

/// Reads the hash by field and by rank. Returns its fields and the number that are stored.
fn read(view: &mut TransactionView) -> Result<(Model, u64), ViewError> {
    let Some(value) = view.get(&key(), Projection::Full)? else { return Ok((Model::new(), 0)) };
    if value.media_type == Some(MediaType::json()) {
        let fields: BTreeMap<String, String> = serde_json::from_slice(&value.bytes).unwrap();
        let model: Model =
            fields.into_iter().map(|(field, value)| (field, (value, None))).collect();
        let length = model.len() as u64;
        return Ok((model, length));
    }

    let hash = Collection::open(view, key(), CollectionKind::Hash)?;
    let mut by_field = Model::new();
    for field in (0..12).map(name) {
        let value = hash.field(view, field.as_bytes())?;
        let expiry = hash.field_expiry(view, field.as_bytes())?;
        assert_eq!(value.is_some(), expiry.exists());
        if let Some(value) = value {
            by_field.insert(field, (String::from_utf8(value.into()).unwrap(), expiry.deadline()));
        }
    }

    let expired = hash.expired_ranks(view)?;
    for rank in 0..hash.len() {
        assert_eq!(hash.get(view, rank)?.has_expired(view.now()), expired.contains(&rank));
    }
    assert_eq!(hash.field_count(view)?, by_field.len() as u64);
    assert!(hash.document(view)?.is_some());
    Ok((by_field, hash.len()))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]

    #[test]
    fn hash_matches_a_model_and_everything_that_expires_is_reclaimed(
        page_bytes in prop::sample::select(PAGE_SIZES.to_vec()),
        steps in prop::collection::vec(any_step(), 1..80),
    ) {
        let mut fixture = Fixture::new(page_bytes);
        let mut model = Model::new();
        for step in &steps {
            apply(&mut fixture, &mut model, step);
            let (found, stored) = fixture.transact(read);
            prop_assert_eq!(&found, &model);
            if matches!(step, Step::Reclaim) {
                prop_assert_eq!(stored, model.len() as u64);
            }
        }

        for step in [Step::Advance { millis: DAY_MS }, Step::Reclaim] {
            apply(&mut fixture, &mut model, &step);
        }
        prop_assert_eq!(fixture.transact(read), (model.clone(), model.len() as u64));
        prop_assert_eq!(fixture.reminders(), 0);

        fixture.transact(|view| view.delete(&key()));
        fixture.runtime.block_on(fixture.service.collect_garbage()).unwrap();
        prop_assert_eq!(fixture.count(KeyRange::all()), 0);
    }
}

#[test]
fn many_fields_with_one_deadline_are_found_and_reclaimed_in_several_transactions() {
    const FIELDS: u64 = 3 * RECLAIMED_FIELDS_MAX;
    let mut fixture = Fixture::new(1_800);
    fixture.set(["kept".into()].into_iter(), FieldTtl::Persist);
    fixture.set((0..FIELDS).map(|number| number.to_string()), fixture.after(1_000));

    // With 15 bits of each field's hash, about a tenth of these fields share their sort key.
    fixture.update(|hash, view| {
        for number in 0..FIELDS {
            assert!(hash.field(view, number.to_string().as_bytes())?.is_some(), "{number}");
        }
        for number in (0..FIELDS).step_by(7) {
            assert!(hash.remove_field(view, number.to_string().as_bytes())?, "{number}");
        }
        Ok(())
    });

    fixture.advance(1_000);
    fixture.reclaim();
    let state = fixture.update(|hash, _| Ok((hash.len(), hash.uses_field_ttls())));
    assert_eq!(state, (1, false));
    assert_eq!(fixture.reminders(), 0);
}

#[test]
fn sliding_ttl_keeps_few_reminders_whose_handling_does_not_change_the_hash() {
    for page_bytes in PAGE_SIZES {
        let mut fixture = Fixture::new(page_bytes);
        for _ in 0..100 {
            let fields = || (0..5).map(name);
            fixture.set(fields(), FieldTtl::Persist);
            fixture.set(fields(), fixture.after(10_000));

            let revision = fixture.revision();
            fixture.advance(900);
            fixture.reclaim();
            assert_eq!(fixture.revision(), revision);
            assert!((1..=2).contains(&fixture.reminders()), "{}", fixture.reminders());
        }
    }
}

/// A write that read the hash before the deadline depends on the hash's revision.
#[test]
fn first_report_of_an_expiry_changes_the_revision() {
    type Read = fn(&Collection, &mut TransactionView) -> Result<bool, ViewError>;
    let reports_expiry: [Read; 3] = [
        |hash, view| Ok(hash.field(view, b"f1")?.is_none()),
        |hash, view| Ok(!hash.field_expiry(view, b"f1")?.exists()),
        |hash, view| Ok(hash.field_count(view)? == 1),
    ];
    let reads_other_field: Read = |hash, view| Ok(hash.field(view, b"f2")?.is_some());

    for page_bytes in PAGE_SIZES {
        for read in reports_expiry {
            let mut fixture = Fixture::new(page_bytes);
            fixture.set([name(1)].into_iter(), fixture.after(1_000));
            fixture.set([name(2)].into_iter(), FieldTtl::Persist);
            fixture.advance(1_000);

            let changes_revision = |read: Read| {
                let before = fixture.revision();
                let caller = Arc::clone(Caller::unrestricted());
                let result = fixture.service.read_snapshot(caller, vec![key()], 0, move |view| {
                    read(&Collection::open(view, key(), CollectionKind::Hash)?, view)
                });
                assert!(fixture.runtime.block_on(result).unwrap().unwrap());
                fixture.revision() != before
            };
            assert_eq!([reads_other_field, read, read].map(changes_revision), [false, true, false]);
        }
    }
}

/// After the store clock has moved back, a head can have a timestamp that is far in the future.
#[test]
fn timestamp_from_a_wrong_clock_does_not_confirm_an_expiry() {
    let mut fixture = Fixture::new(1_800);
    fixture.set([name(1)].into_iter(), fixture.after(1_000));
    fixture.set([name(2)].into_iter(), FieldTtl::Persist);
    fixture.advance(2_000);

    for (written_ms, needs_fence) in [(500, true), (1_500, false), (DAY_MS, true)] {
        let read = async {
            let store = &fixture.service.store;
            let head = store.read(&key(), Projection::Full, Consistency::Linearizable).await;
            let mut head = head.unwrap().unwrap();
            head.header.updated_at = Timestamp::from_micros((START_MS + written_ms) as i64 * 1_000);

            let count = |view: &mut TransactionView| {
                Collection::open(view, key(), CollectionKind::Hash)?.field_count(view)
            };
            fixture.service.read_parts_of(head, count).await.unwrap()
        };
        let expected = if needs_fence { None } else { Some(1) };
        assert_eq!(fixture.runtime.block_on(read), expected, "{written_ms}");
    }
}

#[test]
fn distant_reminder_is_renewed_only_while_its_hash_exists() {
    let horizon_ms = REMINDER_HORIZON_MINUTES * 60_000;
    let mut fixture = Fixture::new(1_800);
    fixture.set([name(1)].into_iter(), fixture.after(365 * DAY_MS));
    let revision = fixture.revision();

    for _ in 0..3 {
        fixture.advance(horizon_ms);
        fixture.reclaim();
        assert_eq!((fixture.reminders(), fixture.revision()), (1, revision));
    }

    fixture.transact(|view| view.delete(&key()));
    fixture.advance(horizon_ms);
    fixture.reclaim();
    assert_eq!(fixture.reminders(), 0);
}

#[test]
fn hash_that_lost_a_distant_ttl_becomes_a_json_object_within_the_horizon() {
    let mut fixture = Fixture::new(1_800);
    fixture.set([name(1)].into_iter(), fixture.after(365 * DAY_MS));
    fixture.set([name(1)].into_iter(), FieldTtl::Persist);

    fixture.advance(REMINDER_HORIZON_MINUTES * 60_000);
    fixture.reclaim();
    let value = fixture.transact(|view| view.get(&key(), Projection::Full)).unwrap();
    assert_eq!(value.media_type, Some(MediaType::json()));
    assert_eq!(fixture.reminders(), 0);
}

#[test]
fn pages_of_elements_miss_no_field_whose_ttl_changes_between_them() {
    let fixture = Fixture::new(200);
    let fields = || (0..200).map(|number| format!("field-{number}"));
    fixture.set(fields(), fixture.after(DAY_MS));

    let mut query = ElementsQuery::new(10);
    let mut seen = Vec::new();
    for round in 1.. {
        let request = query.clone();
        let outcome = fixture.transact(move |view| read_elements_page(view, &key(), &request));
        let ElementsOutcome::Page(page) = outcome else { panic!("{outcome:?}") };
        let json = Vec::from_iter(page.json_chunks()).concat();
        let pairs: Vec<[String; 2]> = serde_json::from_slice(&json).unwrap();
        seen.extend(pairs.into_iter().map(|[field, _]| field));

        let Some(next) = page.next else { break };
        query.cursor = Some(next);
        let ttl = if round % 2 == 0 { FieldTtl::Persist } else { fixture.after(DAY_MS - round) };
        fixture.set(fields().skip(1), ttl);
    }

    seen.sort();
    let mut expected: Vec<String> = fields().collect();
    expected.sort();
    assert_eq!(seen, expected);
}

/// Without probation, such a hash is found only after the store has rejected the write.
#[test]
fn write_that_needs_a_missing_key_succeeds_on_a_hash_whose_fields_have_expired() {
    let increment = Patch { edit: Edit::Increment(1), expiry: Expiry::Keep, value_bytes_max: 9 };
    let writes = [
        (Mutation::put("1".into(), Expiry::Keep), Some(Condition::Absent)),
        (Mutation::Patch(increment), None),
    ];

    for page_bytes in PAGE_SIZES {
        for (mutation, condition) in writes.clone() {
            let mut fixture = Fixture::new(page_bytes);
            fixture.set((0..5).map(name), fixture.after(1_000));

            let item = Item { key: key(), mutation, condition };
            let write = |fixture: &Fixture| {
                let demand = ResourceDemand::Entries { bytes: 0 };
                let session = fixture.service.enter(Caller::unrestricted(), demand).unwrap();
                let batch = WriteBatch::one(item.clone(), None);
                fixture.runtime.block_on(session.batch(batch, BatchExtras::default())).unwrap()
            };
            assert!(!matches!(write(&fixture), BatchOutcome::Committed { .. }));

            fixture.advance(1_000);
            assert!(matches!(write(&fixture), BatchOutcome::Committed { .. }));
            let value = fixture.transact(|view| view.get(&key(), Projection::Full)).unwrap();
            assert_eq!(value.bytes, "1");
        }
    }
}

#[test]
fn http_read_confirms_the_expiry_of_the_fields_that_it_omits() {
    for page_bytes in PAGE_SIZES {
        let mut fixture = Fixture::new(page_bytes);
        fixture.set((1..5).map(name), fixture.after(1_000));
        fixture.set(["kept".into()].into_iter(), FieldTtl::Persist);
        fixture.advance(1_000);

        let changes_revision = |consistency| {
            let before = fixture.revision();
            let demand = ResourceDemand::Entries { bytes: 0 };
            let session = fixture.service.enter(Caller::unrestricted(), demand).unwrap();
            let key = key();
            let read = session.read_value(&key, Projection::Full, consistency);
            let entry = fixture.runtime.block_on(read).unwrap().entry.unwrap();
            assert_eq!(entry.value.unwrap(), r#"{"kept":"value"}"#);
            fixture.revision() != before
        };
        let reads = [Consistency::Stale, Consistency::Linearizable, Consistency::Linearizable];
        assert_eq!(reads.map(changes_revision), [false, true, false]);
    }
}
