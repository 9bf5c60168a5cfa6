//! Tests the directory object store.

use std::{
    fs::{self, File},
    os::unix::fs::PermissionsExt,
    path::Path,
    sync::Arc,
    time::UNIX_EPOCH,
};

use kvstore_objects::{AwsSettings, StorageErrorKind, error_kind, message, open};
use object_store::{ObjectStore, ObjectStoreExt};

use crate::contract::{assert_contract, names};

fn open_store(path: &Path) -> Arc<dyn ObjectStore> {
    open(&path.into(), &AwsSettings::default()).unwrap()
}

#[tokio::test]
async fn directory_store_meets_contract_and_files_are_private() {
    let root = tempfile::tempdir().unwrap();
    assert_contract(&*open_store(root.path())).await;
    assert_eq!(fs::read_dir(root.path().join(".uploads")).unwrap().count(), 0);
    assert_eq!(fs::metadata(root.path().join("top")).unwrap().permissions().mode() & 0o077, 0);
}

#[tokio::test]
async fn missing_directory_is_an_error_until_it_reappears() {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("unmounted");
    let store = open_store(&path);
    let expected = format!(
        "the directory {} does not exist; create or mount it, or correct its name",
        path.display()
    );
    for error in [
        store.put(&"a/b".into(), "x".into()).await.unwrap_err(),
        store.get(&"a/b".into()).await.unwrap_err(),
        store.delete(&"a/b".into()).await.unwrap_err(),
        store.list_with_delimiter(None).await.unwrap_err(),
    ] {
        assert_eq!(
            (error_kind(&error), message(&error)),
            (StorageErrorKind::Misconfigured, expected.clone())
        );
    }
    fs::create_dir(&path).unwrap();
    store.put(&"a/b".into(), "x".into()).await.unwrap();
}

#[tokio::test]
async fn abandoned_uploads_are_deleted_and_system_files_are_not_listed() {
    let root = tempfile::tempdir().unwrap();
    for dir in [".uploads", "lost+found"] {
        fs::create_dir(root.path().join(dir)).unwrap();
        File::create(root.path().join(dir).join("old")).unwrap().set_modified(UNIX_EPOCH).unwrap();
    }
    File::create(root.path().join(".uploads/under-way")).unwrap();
    let store = open_store(root.path());
    store.put(&"object".into(), "x".into()).await.unwrap();
    assert_eq!(names(&*store, "").await, ["object"]);
    assert!(
        !root.path().join(".uploads/old").exists()
            && root.path().join(".uploads/under-way").exists()
    );
}
