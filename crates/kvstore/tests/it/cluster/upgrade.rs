//! Tests a rolling upgrade from an earlier binary while the cluster accepts writes.
//! `make test-upgrade` builds that binary and runs this test.

use std::{collections::BTreeSet, process::Command};

use crate::{
    cluster::status::wait_until_healthy,
    support::{
        cluster_nodes::ClusterLayout,
        running::{ServerProcess, eventually, expect_exit},
    },
};

const ALL: [usize; 3] = [0, 1, 2];

#[test]
#[ignore = "needs the binary of an earlier commit; run `make test-upgrade`"]
fn rolling_upgrade_works_with_either_version_as_leader() {
    let earlier = std::env::var_os("KVSTORE_TEST_EARLIER_BINARY")
        .expect("KVSTORE_TEST_EARLIER_BINARY is set to the path of the earlier binary");
    let nodes = ClusterLayout::new(3);
    let start_earlier = |node| {
        let mut command = Command::new(&earlier);
        command.env_clear();
        ServerProcess::start_command(nodes.command_with_binary(command, node, &ALL))
    };
    let mut written = BTreeSet::new();
    // Write through each node, and then check that each node has all acknowledged writes.
    let mut exercise = |running: &[ServerProcess]| {
        for server in running {
            let key = format!("k{:03}", written.len());
            eventually("a write", || server.client(&["put", &key, "v"], b"").status.success());
            written.insert(key);
        }
        for server in running {
            let listed = expect_exit(&server.client(&["export"], b""), 0);
            assert!(written.iter().all(|key| listed.contains(key)), "{listed}");
        }
    };
    let mut running = Vec::from(ALL.map(start_earlier));
    exercise(&running);
    for upgraded in ALL {
        running.remove(upgraded).stop();
        exercise(&running);
        running.insert(upgraded, nodes.start(upgraded, &ALL));
        wait_until_healthy(&running[upgraded]);
        // A leader transfers leadership when it shuts down, so each mix of versions runs under
        // several different leaders.
        for node in ALL {
            running.remove(node).stop();
            exercise(&running);
            running.insert(
                node,
                if node <= upgraded { nodes.start(node, &ALL) } else { start_earlier(node) },
            );
            exercise(&running);
        }
    }
}
