//! Tests rollbacks, and collections whose stored heads or parts are damaged.

use bytes::Bytes;
use kvstore_types::CollectionKind;

use crate::{
    Collection, CollectionHead, Element, FieldDeadline, FieldTtl, TransactionView, ViewError,
    formats::head::{HeadBody, PagedHead},
    tests::{key, source, transact},
};

/// Adds 50 members to the set `name`, which makes it paged.
fn fill(view: &mut TransactionView, name: &str) -> Result<(), ViewError> {
    let mut set = Collection::open(view, key(name), CollectionKind::Set)?;
    for number in set.len()..set.len() + 50 {
        set.add_member(view, format!("{number:020}").into())?;
    }
    set.save(view)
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

#[tokio::test]
async fn rollback_also_restores_the_checked_pages() {
    let source = source();
    transact(&source, |view| fill(view, "a")).await.unwrap();
    let (before, after) = transact(&source, |view| {
        let before = elements(view, "a", CollectionKind::Set)?;
        let failing = |view: &mut _| fill(view, "a").and(Err::<(), _>(ViewError::WrongType));
        assert!(view.atomically(failing).is_err());
        Ok((before, elements(view, "a", CollectionKind::Set)?))
    })
    .await
    .unwrap();
    assert_eq!(before, after);
}

#[tokio::test]
async fn new_value_of_a_field_leaves_the_member_index_unchanged() {
    let source = source();
    let set_fields = |numbers: std::ops::Range<u32>, value: Vec<u8>, ttl| {
        transact(&source, move |view| {
            let mut hash = Collection::open(view, key("h"), CollectionKind::Hash)?;
            for number in numbers {
                hash.set_field(view, &number.to_be_bytes(), &value, ttl)?;
                assert_eq!(hash.field(view, &number.to_be_bytes())?.unwrap(), value);
            }
            hash.save(view)?;
            Ok(view.part_writes())
        })
    };
    let deadline = FieldDeadline::at(source.clock.wall().plus_seconds(9_000));
    set_fields(0..100, vec![0], FieldTtl::Persist).await.unwrap();
    set_fields(100..200, vec![0], FieldTtl::Until(deadline)).await.unwrap();

    // A long value is stored outside its page.
    for length in [1, 9, 5_000, 6_000, 0] {
        for numbers in [40..50, 140..150] {
            let writes = set_fields(numbers, vec![1; length], FieldTtl::Keep).await.unwrap();
            let keys = Vec::from_iter(writes.iter().map(|item| item.key.as_str()));
            let is_index_entry = |key: &&str| key.matches(':').count() > 1;
            assert!(!keys.is_empty() && !keys.iter().any(is_index_entry), "{length}: {keys:?}");
        }
    }
}

#[test]
fn paged_head_decodes_only_if_it_is_complete() {
    let id = "0123456789abcdef".repeat(2);
    for (kind, end) in [
        (CollectionKind::List, r#""last_part":0"#.into()),
        (CollectionKind::Hash, r#""last_part":7,"last_member":9"#.into()),
        (CollectionKind::Stream, r#""last_part":7,"last_id":"5-1""#.into()),
        (
            CollectionKind::Stream,
            format!(r#""parts":7,"last_id":"5-1","groups":[2,"{id}",3,4,"1-0"]"#),
        ),
    ] {
        let json = format!(r#"{{"tree":"{id}","length":10,"bytes":{},{end}}}"#, u64::MAX);
        let decode = |json: &str| CollectionHead::decode(kind, &json.to_owned().into());
        let collection = Collection::with_head(key("a"), kind, decode(&json).unwrap(), None);
        assert_eq!(collection.encode_head(), json);
        for at in 0..json.len() {
            assert!(decode(&json[..at]).is_err());
            for wrong in ["\0", "/", "`", "z"] {
                assert!(decode(&[&json[..at], wrong, &json[at + 1..]].concat()).is_err(), "{at}");
            }
        }
    }
}

#[test]
fn paged_set_without_its_insertion_counter_is_malformed() {
    let id = "0123456789abcdef".repeat(2);
    let json = Bytes::from(format!(r#"{{"tree":"{id}","length":1,"bytes":1,"last_part":0}}"#));
    assert!(CollectionHead::decode(CollectionKind::SortedSet, &json).is_ok());
    assert!(CollectionHead::decode(CollectionKind::Set, &json).is_err());
}

#[test]
fn truncated_hash_element_has_no_field() {
    let payload = Element::packed(1, &["field", "value"]).payload;
    for length in 0..payload.len() {
        assert_eq!(Element::new(1, payload.slice(..length)).field_and_value(), None);
    }
    assert_eq!(Element::new(1, payload.slice(..3)).member(CollectionKind::Hash), None);
}

#[tokio::test]
async fn paged_head_with_impossible_numbers_fails_an_edit() {
    let source = source();
    transact(&source, |view| fill(view, "a")).await.unwrap();

    let damages: [fn(&mut PagedHead, &mut u128); 4] = [
        |paged, _| paged.bytes = 0,
        |paged, _| paged.bytes = u64::MAX,
        |paged, _| paged.last_part = u64::MAX,
        |_, last_key| *last_key = u64::MAX.into(),
    ];
    for damage in damages {
        let edit = move |view: &mut TransactionView| {
            let (key, mut head) =
                Collection::open(view, key("a"), CollectionKind::Set)?.into_head();
            let HeadBody::Paged(paged) = &mut head.body else { panic!("it is inline") };
            damage(paged, &mut head.last_key);
            let mut set = Collection::with_head(key, CollectionKind::Set, head, None);
            set.remove(view, 0..1)?;
            set.add_member(view, vec![0; 100].into())
        };
        let error = transact(&source, edit).await.unwrap_err();
        assert!(error.to_string().starts_with("stored data is corrupt"), "{error}");
    }
}

#[tokio::test]
async fn malformed_index_entry_fails_a_scan() {
    let source = source();
    transact(&source, |view| fill(view, "a")).await.unwrap();
    let scan = |view: &mut TransactionView| {
        let set = Collection::open(view, key("a"), CollectionKind::Set)?;
        let index_key = set.elements().paged_head().unwrap().tree.index_key(0);
        view.write_part(&key(&format!("{}x", index_key.as_str())), Some("12345678".into()), None)?;
        set.scan(view, 0, 10)
    };
    let error = transact(&source, scan).await.unwrap_err();
    assert!(error.to_string().starts_with("stored data is corrupt"), "{error}");
}
