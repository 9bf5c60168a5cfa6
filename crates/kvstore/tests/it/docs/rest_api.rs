//! Runs the examples of the REST reference, some of which need a token, an archive or a cluster.

use super::readme::run_document;
use crate::support::{
    cluster_nodes::TestCluster,
    running::{ServerProcess, eventually},
};

const PAGE: &str = "docs/reference/rest-api.md";
const ROOT_TOKEN: &str = "0123456789abcdef0123456789abcdef";

#[test]
fn examples_work_on_single_nodes_and_a_cluster() {
    let layout = TestCluster::new(5);
    let members = layout.spawn_members(&[]);
    let archive = layout.dir().join("archive");
    std::fs::create_dir(&archive).expect("a directory");
    let second = ServerProcess::start_with(
        &layout.dir().join("second"),
        &["--archive", archive.to_str().expect("a UTF-8 path")],
        &[("KVSTORE_TOKEN", ROOT_TOKEN)],
    );
    eventually("the cluster is healthy", || {
        members[0].client(&["cluster", "status", "--check"], b"").status.success()
    });
    // A new node must list an odd number of nodes, but the fifth does not have to run.
    let new_node = layout.spawn(3, &[0, 1, 2, 3, 4], &[]);

    let page = std::fs::read_to_string(format!("{}/../../{PAGE}", env!("CARGO_MANIFEST_DIR")))
        .expect("the page exists")
        .replace("$KVSTORE_TOKEN", ROOT_TOKEN)
        .replace("127.0.0.1:8001", second.address())
        .replace("127.0.0.1:8011", members[0].address())
        .replace("127.0.0.1:8014", new_node.address());
    let page = Vec::from_iter(page.lines().map(with_head_request)).join("\n");
    let (failures, skipped) = run_document(PAGE, &page, true);
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
    assert_eq!(skipped, 0, "every example must run");
}

/// Puts a HEAD request in front of a GET request, because the page has one example for both.
fn with_head_request(line: &str) -> String {
    if !line.starts_with("curl ") || line.contains(" -X ") {
        return line.to_owned();
    }
    let request = line.split_once(" |").map_or(line, |(request, _)| request);
    format!("{request} --head --fail --show-error >/dev/null; {line}")
}
