//! Tests data directories that cluster nodes of earlier versions wrote. The nodes run in this
//! process and are connected by in-memory pipes, because the ports in their stored URLs may be in
//! use.
//!
//! ```text
//! stored/cluster-N-stopped/  data format N: three nodes that started empty, and a backup
//! stored/cluster-N-killed/   a single node that grew to three; the third was killed before any
//!                            data was written
//! ```
//!
//! Each of these directories also contains `changes.ndjson`, a recorded change feed request whose
//! cursor was obtained before any data was written.

use std::{
    collections::HashMap,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use kvstore_cluster::{BoxStream, MembershipSettings, PeerAcceptor, PeerConnector, open_cluster};
use kvstore_embedded::EmbeddedConfig;
use kvstore_storage::{Clock, Store, SystemClock};
use kvstore_testkit::pause;
use kvstore_types::Consistency;
use parking_lot::Mutex;
use tempfile::TempDir;

use super::{
    exchange::send,
    fixture_path,
    frozen_clock_server::FrozenClockServer,
    requests::assert_responses_match,
    stored::{data_sets, open_embedded_store, serve_and_assert_intact},
    tarball,
};
use crate::support::running::{DEADLINE, expect_exit, kvstore, run, text};

const PIPE_BYTES: usize = 1 << 16;

/// Unpacks one directory of a data set and asserts that it passes `kvstore check`.
fn unpack(set: &Path, name: &str, parent: &TempDir) -> PathBuf {
    tarball::unpack(&set.join(format!("{name}.tar.zst")), parent.path());
    let data = parent.path().join(name);
    assert_succeeds(&["check"], &data);
    data
}

#[track_caller]
fn assert_succeeds(arguments: &[&str], directory: &Path) {
    let mut command = kvstore(arguments);
    command.arg(directory);
    expect_exit(&run(command, b""), 0);
}

/// Opens one node for each of `directories`, using the data set's URLs in order, and waits until
/// every node serves reads.
async fn open(set: &Path, directories: &[PathBuf], clock: Arc<dyn Clock>) -> Vec<Arc<dyn Store>> {
    let urls: Vec<_> = fs::read_to_string(set.join("urls.txt"))
        .expect("a file")
        .lines()
        .map(str::to_owned)
        .collect();
    let listeners = Arc::new(Mutex::new(HashMap::<String, PeerAcceptor>::new()));
    let connect: PeerConnector = Arc::new({
        let listeners = Arc::clone(&listeners);
        move |url| {
            let accept = listeners.lock().get(&url).cloned();
            Box::pin(async move {
                let (near, far) = tokio::io::duplex(PIPE_BYTES);
                accept.ok_or(io::ErrorKind::ConnectionRefused)?(Box::new(far));
                Ok(Box::new(near) as BoxStream)
            })
        }
    });
    let mut stores = Vec::new();
    for (directory, url) in directories.iter().zip(&urls) {
        let membership = MembershipSettings {
            nodes: urls.clone(),
            secret: String::new(),
            secondary_secret: None,
            bootstrap_blocker: None,
            listener_problem: None,
            connect: Arc::clone(&connect),
        };
        let (store, accept) =
            open_cluster(&EmbeddedConfig::new(directory), Arc::clone(&clock), membership)
                .expect("a node");
        listeners.lock().insert(url.clone(), accept);
        stores.push(store);
    }
    let all_serve = async {
        for store in &stores {
            while store.read_many(&[], Consistency::Linearizable).await.is_err() {
                pause().await;
            }
        }
    };
    tokio::time::timeout(DEADLINE, all_serve).await.expect("all nodes serve reads");
    stores
}

#[test]
fn clusters_of_all_formats_keep_their_data_and_cursors() {
    for set in data_sets("cluster-") {
        let (set_dir, dir) =
            (fixture_path("stored").join(&set), TempDir::new().expect("a directory"));
        let directories = ["node-0", "node-1", "node-2"].map(|name| unpack(&set_dir, name, &dir));
        let mut others = Vec::new();
        let server =
            serve_and_assert_intact(&set, &set_dir.join("entries.ndjson"), |clock| async {
                others = open(&set_dir, &directories, clock).await;
                others.pop().expect("the third node")
            });
        assert_responses_match(&format!("stored/{set}/changes.ndjson"), &server.url);
        server.stop();
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        others
            .iter()
            .for_each(|store| runtime.block_on(store.shutdown()).expect("the store is closed"));
    }
}

#[test]
fn old_cluster_is_recoverable_from_one_node_or_a_backup() {
    for set in data_sets("cluster-") {
        let (set_dir, dir) =
            (fixture_path("stored").join(&set), TempDir::new().expect("a directory"));
        let (entries, survivor) =
            (set_dir.join("entries.ndjson"), [unpack(&set_dir, "node-0", &dir)]);
        assert_succeeds(&["cluster", "recover", "--data-dir"], &survivor[0]);
        serve_and_assert_intact(&set, &entries, |clock| async {
            open(&set_dir, &survivor, clock).await.remove(0)
        })
        .stop();
        if set.ends_with("stopped") {
            let restored = dir.path().join("restored");
            assert_succeeds(
                &[
                    "restore",
                    unpack(&set_dir, "backup", &dir).to_str().expect("UTF-8"),
                    "--data-dir",
                ],
                &restored,
            );
            serve_and_assert_intact(&set, &entries, |clock| async {
                open_embedded_store(&restored, clock).expect("a store")
            })
            .stop();
        }
    }
}

#[test]
fn old_cluster_gets_the_current_format_and_stores_collections_while_a_member_is_down() {
    for old_format in [3, 5] {
        let set = fixture_path(&format!("stored/cluster-{old_format}-stopped"));
        let dir = TempDir::new().expect("a directory");
        let directories = ["node-0", "node-1"].map(|name| unpack(&set, name, &dir));

        let mut others = Vec::new();
        let server = FrozenClockServer::serve(SystemClock::default().now(), |clock| async {
            others = open(&set, &directories, clock).await;
            others.pop().expect("the second node")
        });
        let headers = [("Content-Type".into(), "application/json".into())].into();
        let hash = br#"{"type": "hash", "elements": [["f", "v", "7258118400000"]]}"#;
        let response = send(&server.url, "POST /kv-store/v1/elements/new/", &headers, Some(hash));
        assert_eq!(response.status, 200, "{}", text(&response.body));

        for directory in directories {
            let identity = fs::read_to_string(directory.join("IDENTITY")).expect("a file");
            assert!(identity.starts_with("kvstore format 7\n"), "{identity}");
        }
        server.stop();
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        for store in others {
            runtime.block_on(store.shutdown()).expect("the store is closed");
        }
    }
}
