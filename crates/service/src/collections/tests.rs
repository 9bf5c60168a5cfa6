//! Tests the parts that collections leave in a store, and the garbage collector's races, whose steps
//! these tests run in a fixed order.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use kvstore_storage::{Budget, SystemClock, TimeLimits};
use kvstore_structures::{
    Caller, Collection, CollectionSettings, Element, ServiceError, TransactionView, ViewError,
    format_double, parse_score,
    part_keys::{self, owner_keys},
    score_key,
};
use kvstore_types::{CollectionKind, Consistency, Entry, Key, KeyRange, Projection, RangeQuery};
use proptest::prelude::*;

use crate::{Service, ServiceLimits};

fn key(name: &str) -> Key {
    Key::new(name).unwrap()
}

fn service() -> Service {
    let store = kvstore_embedded::open_memory(Arc::new(SystemClock::default()), None).unwrap();
    let settings = CollectionSettings { page_bytes: 64, ..CollectionSettings::default() };
    Service::new(
        store,
        Budget::default(),
        ServiceLimits { time: TimeLimits::LONG, ..ServiceLimits::default() },
    )
    .with_collection_settings(settings)
}

async fn transact<T: Send + 'static>(
    service: &Service,
    body: impl FnMut(&mut TransactionView) -> Result<T, ViewError> + Send + 'static,
) -> Result<T, ServiceError> {
    service.transact_on_key(Arc::clone(Caller::unrestricted()), key("a"), 1, body).await
}

async fn stored(service: &Service, range: KeyRange) -> Vec<Entry> {
    let query = RangeQuery::of(range);
    service.store.read_range(&query, Consistency::Linearizable).await.unwrap().value.entries
}

/// Adds 50 members to the set `name`, which makes it paged.
fn fill(view: &mut TransactionView, name: &str) -> Result<(), ViewError> {
    let mut set = Collection::open(view, key(name), CollectionKind::Set)?;
    for number in set.len()..set.len() + 50 {
        set.add_member(view, format!("{number:020}").into())?;
    }
    set.save(view)
}

fn rename(view: &mut TransactionView, from: &str, to: &str) -> Result<(), ViewError> {
    let head = view.get(&key(from), Projection::Full)?.unwrap();
    Collection::open(view, key(from), CollectionKind::Set)?.transfer_to(view, &key(to))?;
    view.put(&key(to), head)?;
    view.delete(&key(from))
}

fn elements(
    view: &mut TransactionView,
    name: &str,
    kind: CollectionKind,
) -> Result<Vec<Element>, ViewError> {
    let (collection, mut found) = (Collection::open(view, key(name), kind)?, Vec::new());
    collection.visit(view, 0..collection.len(), false, |_, element| {
        found.push(element);
        Ok::<_, ViewError>(true)
    })?;
    Ok(found)
}

async fn count_members(service: &Service, name: &'static str) -> Result<usize, ServiceError> {
    transact(service, move |view| Ok(elements(view, name, CollectionKind::Set)?.len())).await
}

#[tokio::test]
async fn rename_after_the_collector_has_read_the_owner_keeps_the_tree() {
    let service = service();
    transact(&service, |view| fill(view, "a")).await.unwrap();
    let owner = stored(&service, owner_keys()).await.remove(0);
    transact(&service, |view| rename(view, "a", "b")).await.unwrap();
    // The collector now finds no head under the old key, so it tries to delete the tree.
    service.delete_tree(owner).await.unwrap();
    service.collect_garbage().await.unwrap();
    assert_eq!(count_members(&service, "b").await.unwrap(), 50);
}

#[tokio::test]
async fn collector_deletes_the_old_tree_of_a_recreated_key_and_nothing_else() {
    let service = service();
    transact(&service, |view| fill(view, "a")).await.unwrap();
    let entries_of_one_set = stored(&service, KeyRange::all()).await.len();
    transact(&service, |view| view.delete(&key("a")).and_then(|()| fill(view, "a"))).await.unwrap();
    service.collect_garbage().await.unwrap();
    assert_eq!(stored(&service, KeyRange::all()).await.len(), entries_of_one_set);
    assert_eq!(count_members(&service, "a").await.unwrap(), 50);
    transact(&service, |view| view.delete(&key("a"))).await.unwrap();
    service.collect_garbage().await.unwrap();
    assert_eq!(stored(&service, KeyRange::all()).await, []);
}

#[tokio::test]
async fn failed_transaction_leaves_no_page_behind() {
    let service = service();
    transact(&service, |view| fill(view, "a")).await.unwrap();
    let before = stored(&service, KeyRange::all()).await;
    let failing = |view: &mut TransactionView| {
        fill(view, "a").and(fill(view, "b")).and(Err::<(), _>(ViewError::WrongType))
    };
    assert!(transact(&service, failing).await.is_err());
    assert_eq!(stored(&service, KeyRange::all()).await, before);
}

#[tokio::test]
async fn missing_page_under_an_unchanged_head_is_reported_as_corruption() {
    let service = service();
    transact(&service, |view| fill(view, "a")).await.unwrap();
    let entries = stored(&service, KeyRange::all()).await;
    let page = entries.into_iter().find(|entry| entry.key.as_str().ends_with(".0")).unwrap().key;
    transact(&service, move |view| view.write_part(&page, None, None)).await.unwrap();
    let error = count_members(&service, "a").await.unwrap_err();
    assert!(error.to_string().starts_with("stored data is corrupt"), "{error}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// Members of 1 to 40 bytes have few distinct scores, and `None` removes a member.
    #[test]
    fn sorted_set_matches_a_map_and_leaves_no_part_when_emptied(
        changes in prop::collection::vec((0..60_u8, prop::option::weighted(0.7, -2..3_i8)), 1..150),
    ) {
        let member = |number: u8| Bytes::from(vec![number.wrapping_mul(37); 1 + usize::from(number) % 40]);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let (service, mut model) = (service(), BTreeMap::new());
        for (number, score) in changes.into_iter().chain((0..60).map(|number| (number, None))) {
            let sort_key = score.map(|score| score_key(score.into()));
            let expected_previous = match sort_key {
                Some(sort_key) => model.insert(member(number), sort_key),
                None => model.remove(&member(number)),
            };
            let change = move |view: &mut TransactionView| {
                let mut set = Collection::open(view, key("a"), CollectionKind::SortedSet)?;
                let previous = set.sort_key_of(view, &member(number))?;
                match sort_key {
                    Some(key) => set.set_score(view, previous, Element::new(key, member(number)))?,
                    None => drop(set.remove_member(view, &member(number))?),
                }
                set.save(view)?;
                Ok((previous, elements(view, "a", CollectionKind::SortedSet)?))
            };
            let mut expected: Vec<_> =
                model.iter().map(|(member, key)| Element::new(*key, member.clone())).collect();
            expected.sort_by_key(|element| element.sort_key);
            let found = runtime.block_on(transact(&service, change)).unwrap();
            prop_assert_eq!(found, (expected_previous, expected));
        }
        prop_assert_eq!(runtime.block_on(stored(&service, KeyRange::all())), []);
    }

    #[test]
    fn scores_keep_their_order_and_survive_formatting(a in any::<f64>(), b in any::<f64>()) {
        prop_assert_eq!(score_key(a).cmp(&score_key(b)), a.partial_cmp(&b).unwrap());
        prop_assert_eq!(Element::new(score_key(a), Bytes::new()).score(), a);
        prop_assert_eq!(parse_score(format_double(a).as_bytes()), Some(a));
    }
}

#[tokio::test]
async fn collector_that_keeps_failing_appears_in_health() {
    let (service, owner) = (service(), part_keys::TreeId::random().unwrap().owner_key());
    for (name, is_failing) in [("\0", false), ("\0", false), ("\0", true), ("valid", false)] {
        let owner = owner.clone();
        transact(&service, move |view| view.write_part(&owner, Some(name.into()), None))
            .await
            .unwrap();
        service.collect_garbage_or_warn().await;
        let health = service.health().await;
        assert_eq!(
            health.status.problem.is_some_and(|text| text.contains("owner record")),
            is_failing
        );
    }
}
