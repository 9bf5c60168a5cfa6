//! Tests that a server's merged listing of a large archive stays small, describes the same
//! histories, and deletes exactly the right objects.

use std::sync::Arc;

use kvstore_storage::{Position, RecordId};
use kvstore_types::{Revision, Timestamp};
use object_store::memory::InMemory;

use crate::{
    archive::ArchiveHandle,
    history::{Hole, histories},
    limits::UNMERGED_OBJECTS_MAX,
    object::{ArchiveObject, ObjectKind},
};

#[tokio::test]
async fn merged_log_objects_keep_their_holes_and_are_deleted_exactly() {
    let (archive, store) =
        (ArchiveHandle::new(Arc::new(InMemory::new()), "memory"), "cluster-00000001".into());
    let id = |number| RecordId { number, incarnation: 7 };
    let position = |number: u64| Position {
        revision: Revision(number),
        stamp: Timestamp::from_micros(number.cast_signed()),
    };
    let snapshot = ArchiveObject::new(
        &store,
        ObjectKind::Snapshot { taken: Timestamp::ZERO },
        id(0),
        position(0),
    );
    let log = |number| {
        ArchiveObject::new(
            &store,
            ObjectKind::Log { before: id(number - 1), lowest: position(number) },
            id(number),
            position(number),
        )
    };
    for object in (1..=30_000).filter(|number| *number != 20_000).map(log).chain([snapshot]) {
        archive.put(object.to_string(), Default::default()).await.unwrap();
    }
    let merged = archive.list_merged().await.unwrap();
    assert!(merged.len() < UNMERGED_OBJECTS_MAX + 100, "{}", merged.len());
    let [history] = &histories(&merged)[..] else { panic!("expected exactly one history") };
    assert_eq!(
        (history.holes(), history.end.to_string()),
        (vec![Hole { records: 20_000..=20_000, is_marked: false }], log(30_000).to_string())
    );

    let expired: Vec<_> =
        merged.iter().filter(|object| object.is_log() && object.last.number <= 15_000).collect();
    archive.delete_objects(&expired).await.unwrap();
    let deleted = expired.last().unwrap().last.number;
    let remaining: Vec<_> = archive
        .list()
        .await
        .unwrap()
        .iter()
        .filter(|object| object.is_log())
        .map(|object| object.last.number)
        .collect();
    assert!(
        deleted > 14_000
            && remaining
                == (deleted + 1..=30_000).filter(|number| *number != 20_000).collect::<Vec<_>>()
    );
}
