//! Tests a backup during which the server's disk fills up.

use std::fs;

use super::create::{checkpoint_count, file_names};
use crate::support::{
    noise::noise,
    running::{eventually, expect_exit, kvstore, run, text},
    volume::SmallVolume,
};

#[test]
fn backup_is_aborted_and_releases_its_checkpoint() {
    let target = tempfile::tempdir().unwrap();
    let (server, volume) = SmallVolume::start(&[("KVSTORE_FREE_SPACE_FLOOR_MB", "640")]);
    let value = noise(1, 12 << 20);
    for key in ["a", "b", "c", "d", "e"] {
        expect_exit(&server.client(&["put", key, "-"], &value), 0);
    }
    let mut command = kvstore(&["backup", "copy", "--rate-mb", "1"]);
    command.env("KVSTORE_URL", &server.url).current_dir(target.path());
    let client = std::thread::spawn(move || run(command, b""));
    eventually("the backup is in progress", || target.path().join("copy.partial/db").exists());
    assert_eq!(checkpoint_count(&volume.path.join("data")), 1);

    fs::write(volume.path.join("other"), vec![0; 384 << 20]).unwrap();
    server.wait_for("aborting a backup");
    let output = client.join().unwrap();
    expect_exit(&output, 2);
    assert!(text(&output.stderr).contains("the backup was interrupted"), "{output:?}");
    assert!(file_names(target.path()).is_empty());
    eventually("the checkpoint is removed", || checkpoint_count(&volume.path.join("data")) == 0);
}
