//! Compares a hash with a model, while savepoints and other commands get between its edits.

use std::{collections::BTreeMap, time::Instant};

use bytes::Bytes;
use kvstore_storage::Budget;
use kvstore_types::{
    Consistency, ForwardId, KeyRange, MediaType, Projection, RangeQuery, Receipt, Ttl,
};
use proptest::prelude::*;

use super::{Columns, Hash, writes::EditScope};
use crate::{
    Caller, CommitRevisions, DeletionAudit, FieldTtl, TransactionValue, TransactionView, ViewError,
    ViewSource,
    tests::{key, source, transact},
};

/// About 30 fields fit into a document, of which the view keeps those with 10 or more.
const DOCUMENT_BYTES_MAX: usize = 1_600;

#[derive(Debug, Clone)]
enum Step {
    /// Sets a number of fields, starting with the first, to a value.
    Set(u8, u8, u8),
    Remove(u8, u8),
    Expire(u16),
    Delete,
    Overwrite,
    ReadBytes,
    ListKeys,
    Check,
    Savepoint(Vec<Step>, bool),
}

#[derive(Debug, Clone, Default, PartialEq)]
struct Model {
    fields: BTreeMap<Bytes, Bytes>,
    ttl: Option<Ttl>,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        8 => (0..30_u8, 1..12_u8, any::<u8>()).prop_map(|(a, b, c)| Step::Set(a, b, c)),
        4 => (0..20_u8, 1..40_u8).prop_map(|(first, count)| Step::Remove(first, count)),
        2 => (1..1_000_u16).prop_map(Step::Expire),
        1 => Just(Step::Delete),
        1 => Just(Step::Overwrite),
        1 => Just(Step::ReadBytes),
        1 => Just(Step::ListKeys),
        3 => Just(Step::Check),
    ];
    let nested = step.prop_recursive(3, 24, 4, |inner| {
        (prop::collection::vec(inner, 1..4), any::<bool>())
            .prop_map(|(steps, fails)| Step::Savepoint(steps, fails))
    });
    prop::collection::vec(nested, 1..12)
}

fn field(number: u8) -> Bytes {
    format!("field {number}").into()
}

fn set(view: &mut TransactionView, first: u8, count: u8, value: u8) -> Vec<[Bytes; 2]> {
    let pair = |number| [field(number), format!("{value:040}").into()];
    let pairs = Vec::from_iter((first..first + count).map(pair));
    Hash::set_all(view, key("h"), &Budget::default(), &pairs, FieldTtl::Persist).expect("a hash");
    pairs
}

fn read(view: &mut TransactionView) -> Result<Model, ViewError> {
    let mut strings = Vec::new();
    Hash::open(view, key("h"), &Budget::default())?.list(view, Columns::Both, |string| {
        strings.push(string);
        Ok::<_, ViewError>(())
    })?;

    let fields = strings.as_chunks().0.iter().cloned().map(|[name, value]| (name, value)).collect();
    Ok(Model { fields, ttl: view.get(&key("h"), Projection::Header)?.and_then(|value| value.ttl) })
}

fn apply(view: &mut TransactionView, model: &mut Model, step: &Step) -> Result<(), ViewError> {
    match *step {
        Step::Set(first, count, value) => {
            model.fields.extend(set(view, first, count, value).into_iter().map(Into::into));
        }
        Step::Remove(first, count) => {
            let fields = Vec::from_iter((first..first + count).map(|number| [field(number)]));
            let removed =
                Hash::edit(view, key("h"), &Budget::default(), EditScope::Stores(&[]), |hash| {
                    hash.count_where(&fields, |hash, [field]| hash.remove(field))
                })?;
            let expected = fields.iter().filter_map(|[field]| model.fields.remove(field)).count();
            assert_eq!(removed, expected);
        }
        Step::Expire(days) => {
            model.ttl = Some(Ttl::until(view.now().plus_seconds(u64::from(days) * 86_400)));
            view.set_ttl(&key("h"), model.ttl)?;
        }
        Step::Delete => {
            view.delete(&key("h"))?;
            *model = Model::default();
        }
        Step::Overwrite => {
            let value = "x".repeat(600);
            let bytes = format!(r#"{{"other":"{value}"}}"#).into();
            view.put(
                &key("h"),
                TransactionValue { bytes, media_type: Some(MediaType::json()), ttl: None },
            )?;
            *model = Model { fields: [("other".into(), value.into())].into(), ttl: None };
        }
        Step::ReadBytes => {
            let value = view.get(&key("h"), Projection::Full)?;
            if let Some(value) = value.filter(TransactionValue::is_json) {
                let json: BTreeMap<String, String> =
                    serde_json::from_slice(&value.bytes).expect("JSON");
                let fields = json.into_iter().map(|(name, value)| (name.into(), value.into()));
                assert_eq!(BTreeMap::from_iter(fields), model.fields);
            }
        }
        Step::ListKeys => {
            let mut sizes = Vec::new();
            view.list(&RangeQuery::of(KeyRange::all()), |_, value| sizes.push(value.bytes.len()))?;
            assert_eq!(sizes.len(), usize::from(!model.fields.is_empty()));
            assert!(!sizes.contains(&0));
        }
        Step::Check => assert_eq!(read(view)?, *model),
        Step::Savepoint(ref steps, fails) => {
            let mut changed = model.clone();
            let result = view.atomically(|view| {
                steps.iter().for_each(|step| apply(view, &mut changed, step).expect("a step"));
                if fails { Err(()) } else { Ok(changed) }
            });
            *model = result.unwrap_or_else(|()| model.clone());
        }
    }

    if model.fields.is_empty() {
        model.ttl = None;
    }
    Ok(())
}

fn small_documents() -> ViewSource {
    let mut source = source();
    source.collections.hash_document_bytes_max = DOCUMENT_BYTES_MAX;
    source
}

proptest! {
    #[test]
    fn hash_follows_its_model_through_savepoints(transactions in prop::collection::vec(steps(), 1..4)) {
        tokio::runtime::Runtime::new().unwrap().block_on(async {
            let (source, mut model) = (small_documents(), Model::default());
            for steps in transactions {
                let run = move |view: &mut TransactionView| {
                    steps.iter().try_for_each(|step| apply(view, &mut model, step)).map(|()| model)
                };
                model = transact(&source, run).await.unwrap();
                assert_eq!(transact(&source, read).await.unwrap(), model);

                let stored = transact(&source, |view| view.get(&key("h"), Projection::Full)).await;
                let document = stored.unwrap().filter(TransactionValue::is_json);
                assert!(document.is_none_or(|value| value.bytes.len() <= DOCUMENT_BYTES_MAX));
            }
        });
    }
}

#[tokio::test]
async fn document_stays_parsed_while_commands_need_no_bytes() {
    let source = small_documents();
    transact(&source, |view| Ok(set(view, 0, 20, 1))).await.unwrap();

    let run = |view: &mut TransactionView| {
        set(view, 20, 1, 2);
        view.atomically(|view| view.set_ttl(&key("h"), Ttl::from_seconds(60).ok()))?;
        assert!(view.holds_document(&key("h"))?);
        set(view, 21, 1, 2);

        let (document, ttl) = view.pending_document(&key("h")).expect("a pending document");
        assert!(ttl.is_some());
        assert_eq!(view.stored_entry(&key("h")).unwrap().value.as_ref(), Some(document.source()));
        Ok(())
    };
    transact(&source, run).await.unwrap();
}

/// Otherwise a read that follows a removal would make a full disk reject their transaction.
#[tokio::test]
async fn serializing_a_document_is_not_a_write() {
    let source = small_documents();
    transact(&source, |view| Ok(set(view, 0, 20, 1))).await.unwrap();

    let run = |view: &mut TransactionView| {
        set(view, 20, 1, 2);
        let before = view.write_count();
        view.get(&key("h"), Projection::Full)?;
        Ok((before, view.write_count()))
    };
    assert_eq!(transact(&source, run).await.unwrap(), (1, 1));
}

#[tokio::test]
async fn document_that_exceeds_the_commit_rolls_back_its_transaction() {
    let mut source = small_documents();
    transact(&source, |view| Ok(set(view, 0, 20, 1))).await.unwrap();
    let before = transact(&source, read).await.unwrap();

    source.written_bytes_max = 100;
    let run = |view: &mut TransactionView| {
        set(view, 20, 1, 2);
        view.put(&key("other"), TransactionValue::default())
    };
    let error = transact(&source, run).await.unwrap_err();
    assert!(error.to_string().contains("at most 100 bytes"), "{error}");

    assert_eq!(transact(&source, read).await.unwrap(), before);
    let other = transact(&source, |view| view.get(&key("other"), Projection::Header)).await;
    assert!(other.unwrap().is_none());
}

/// A follower that found the receipt in the log would acknowledge writes that were rolled back.
#[tokio::test]
async fn transaction_whose_document_is_rejected_leaves_no_receipt() {
    let mut source = small_documents();
    transact(&source, |view| Ok(set(view, 0, 20, 1))).await.unwrap();
    let stored = source.store.read(&key("h"), Projection::Full, Consistency::Stale).await.unwrap();

    source.written_bytes_max = 100;
    let mut view = source.view(Caller::unrestricted(), 1);
    view.insert(&key("h"), stored);
    let run = view.run_transaction(Caller::unrestricted(), Instant::now(), None, |view| {
        set(view, 20, 1, 2);
        let id = ForwardId::new(1, 1, 1);
        view.attach_receipt(Some(id), || Receipt::Response("OK".into()));
        view.audit_on_commit(DeletionAudit::new(Caller::unrestricted(), None, "DEL", None));
        view.report_revision_to(&CommitRevisions::default());
        true
    });

    assert!(matches!(run, Err(ViewError::TooManyBytes(_))), "{run:?}");
    let usage = view.take_usage();
    assert!(
        usage.receipt.is_none() && usage.audits.is_empty() && usage.revision_receiver.is_none()
    );
}

#[tokio::test]
async fn commands_that_keep_failing_do_not_page_a_document_again() {
    let source = small_documents();
    transact(&source, |view| Ok(set(view, 0, 20, 1))).await.unwrap();

    let run = |view: &mut TransactionView| {
        set(view, 20, 20, 2);
        Ok([(); 3].map(|()| {
            let read = |view: &mut TransactionView| view.get(&key("h"), Projection::Full);
            assert!(
                view.atomically(|view| read(view).and(Err::<(), _>(ViewError::WrongType))).is_err()
            );
            view.memory_bytes()
        }))
    };
    let [first, second, third] = transact(&source, run).await.unwrap();
    assert_eq!([second, third], [first; 2]);
}

#[tokio::test]
async fn write_frees_the_parsed_form_of_the_old_value() {
    let source = small_documents();
    transact(&source, |view| Ok(set(view, 0, 20, 1))).await.unwrap();

    let run = |view: &mut TransactionView| {
        let budget = Budget::default();
        Hash::open(view, key("h"), &budget)?;
        assert!(budget.used() > 0);
        view.delete(&key("h")).map(|()| budget.used())
    };
    assert_eq!(transact(&source, run).await.unwrap(), 0);
}
