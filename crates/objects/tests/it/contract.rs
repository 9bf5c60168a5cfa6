//! The behavior that an archive requires from every object store.

use futures_util::TryStreamExt;
use object_store::{Error, ObjectStore, ObjectStoreExt, path::Path};

pub(crate) async fn names(store: &dyn ObjectStore, prefix: &str) -> Vec<String> {
    store
        .list(Some(&prefix.into()))
        .map_ok(|object| object.location.to_string())
        .try_collect()
        .await
        .unwrap()
}

/// Asserts that `store`, which must be empty, satisfies the contract.
pub(crate) async fn assert_contract(store: &dyn ObjectStore) {
    assert_eq!(names(store, "").await, [""; 0]);
    let log: Vec<_> = (0..8).map(|number| format!("a/log/{number}")).collect();
    for name in log.iter().rev().map(String::as_str).chain(["ab/log/0", "top", "top"]) {
        store.put(&name.into(), name.to_owned().into()).await.unwrap();
    }
    assert_eq!(names(store, "a").await, log);
    let (prefix, offset) = (Path::from("a"), Path::from("a/log/5"));
    let later: Vec<_> = store
        .list_with_offset(Some(&prefix), &offset)
        .map_ok(|object| object.location)
        .try_collect()
        .await
        .unwrap();
    assert_eq!(later, ["a/log/6".into(), "a/log/7".into()]);
    assert_eq!(store.get_range(&offset, 2..5).await.unwrap(), "log");
    assert_eq!(store.head(&offset).await.unwrap().size, 7);

    for _ in 0..2 {
        store.delete(&"ab/log/0".into()).await.unwrap();
    }
    assert!(matches!(store.get(&"ab/log/0".into()).await, Err(Error::NotFound { .. })));
    assert!(matches!(store.head(&"a/log".into()).await, Err(Error::NotFound { .. })));
    let top = store.list_with_delimiter(None).await.unwrap();
    assert_eq!((top.common_prefixes, top.objects.len()), (vec![prefix], 1));

    let content: Vec<u8> = (0..(5 << 20) + 1000).map(|at| (at % 251) as u8).collect();
    let (head, tail) = content.split_at(5 << 20);
    let mut upload = store.put_multipart(&"files/whole".into()).await.unwrap();
    let (first, second) =
        (upload.put_part(head.to_vec().into()), upload.put_part(tail.to_vec().into()));
    second.await.unwrap();
    first.await.unwrap();
    assert_eq!(
        names(store, "files").await,
        [""; 0],
        "an upload should be invisible until it is complete"
    );
    upload.complete().await.unwrap();
    assert!(store.get(&"files/whole".into()).await.unwrap().bytes().await.unwrap() == content);

    let mut upload = store.put_multipart(&"files/aborted".into()).await.unwrap();
    upload.put_part("part".into()).await.unwrap();
    upload.abort().await.unwrap();
    assert_eq!(names(store, "files").await, ["files/whole"]);
}
