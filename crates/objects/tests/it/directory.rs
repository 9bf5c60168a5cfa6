//! A directory as a place.

use std::{
    fs::{self, File},
    os::unix::fs::PermissionsExt,
    path::Path,
    sync::Arc,
    time::UNIX_EPOCH,
};

use kvstore_objects::{Access, Fault, fault, message, open};
use object_store::{ObjectStore, ObjectStoreExt};

use crate::contract::{holds, names};

fn opened(path: &Path) -> Arc<dyn ObjectStore> {
    open(&path.into(), &Access::default()).unwrap()
}

#[tokio::test]
async fn a_directory_holds_objects_for_its_owner_alone() {
    let root = tempfile::tempdir().unwrap();
    holds(&*opened(root.path())).await;
    assert_eq!(fs::read_dir(root.path().join(".uploads")).unwrap().count(), 0);
    assert_eq!(fs::metadata(root.path().join("top")).unwrap().permissions().mode() & 0o077, 0);
}

#[tokio::test]
async fn a_directory_that_is_away_is_neither_empty_nor_made_and_is_used_once_it_is_back() {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("unmounted");
    let store = opened(&path);
    let expected =
        format!("there is no directory {}; make or mount it, or correct its name", path.display());
    for error in [
        store.put(&"a/b".into(), "x".into()).await.unwrap_err(),
        store.get(&"a/b".into()).await.unwrap_err(),
        store.delete(&"a/b".into()).await.unwrap_err(),
        store.list_with_delimiter(None).await.unwrap_err(),
    ] {
        assert_eq!((fault(&error), message(&error)), (Fault::Wrong, expected.clone()));
    }
    fs::create_dir(&path).unwrap();
    store.put(&"a/b".into(), "x".into()).await.unwrap();
}

#[tokio::test]
async fn uploads_that_were_cut_off_are_removed_and_files_of_the_system_are_not_listed() {
    let root = tempfile::tempdir().unwrap();
    for folder in [".uploads", "lost+found"] {
        fs::create_dir(root.path().join(folder)).unwrap();
        File::create(root.path().join(folder).join("old"))
            .unwrap()
            .set_modified(UNIX_EPOCH)
            .unwrap();
    }
    File::create(root.path().join(".uploads/under-way")).unwrap();
    let store = opened(root.path());
    store.put(&"object".into(), "x".into()).await.unwrap();
    assert_eq!(names(&*store, "").await, ["object"]);
    assert!(
        !root.path().join(".uploads/old").exists()
            && root.path().join(".uploads/under-way").exists()
    );
}
