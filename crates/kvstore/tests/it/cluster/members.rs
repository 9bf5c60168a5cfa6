//! Tests membership changes with `kvstore cluster`: converting a single node to a cluster,
//! replacing a lost node, and recovering from a single survivor.

use crate::support::{
    cluster_nodes::TestCluster,
    running::{ServerProcess, eventually, expect_exit, kvstore, run, text},
};

/// Returns the ID, URL and role of each node, as reported by `server`.
fn members(server: &ServerProcess) -> Vec<[String; 3]> {
    let listed = server.client(&["cluster", "status"], b"");
    let lines = text(&listed.stdout);
    let fields = |line: &str| line.split('\t').map(str::to_owned).collect::<Vec<_>>();
    let mut members: Vec<_> =
        lines.lines().filter_map(|line| fields(line).first_chunk().cloned()).collect();
    members.sort_by(|one: &[String; 3], other| one[1].cmp(&other[1]));
    members
}

fn id_of(server: &ServerProcess, address: &str) -> String {
    let [id, ..] = members(server)
        .into_iter()
        .find(|[_, url, _]| url.ends_with(address))
        .expect("a node with this address");
    id
}

fn export(server: &ServerProcess) -> String {
    let exported = server.client(&["export"], b"");
    assert!(exported.status.success(), "{}; server log: {}", text(&exported.stderr), server.log());
    text(&exported.stdout)
}

fn has_voters(server: &ServerProcess, count: usize) -> bool {
    let members = members(server);
    members.len() == count && members.iter().all(|[_, _, role]| role != "learner")
}

#[test]
fn single_node_becomes_a_cluster_that_survives_its_first_node() {
    let nodes = TestCluster::new(4);
    let standalone = ServerProcess::start(&nodes.data(0), &[]);
    expect_exit(
        &standalone.client(
            &["import", "-"],
            b"{\"key\":\"a\",\"value\":1}\n{\"key\":\"b\",\"value\":[2]}\n",
        ),
        0,
    );
    let before = export(&standalone);
    standalone.stop();

    let rejected = kvstore(&["serve", "--listen", &nodes.address(0), "--data-dir"]);
    let rejected = run(
        {
            let mut rejected = rejected;
            rejected.arg(nodes.data(0)).env("REPLICA_NODES", "n1,n2,n3");
            rejected
        },
        b"",
    );
    expect_exit(&rejected, 3);
    assert!(text(&rejected.stderr).contains("kvstore cluster init"), "{}", text(&rejected.stderr));

    nodes.run_offline("init", 0, 0);
    assert!(nodes.run_offline("init", 0, 3).contains("belongs to a cluster node"));
    let first = nodes.spawn(0, &[0, 1, 2], &[]);
    assert_eq!(export(&first), before, "the first node must serve requests before the others join");
    let (second, third) = (nodes.spawn(1, &[0, 1, 2], &[]), nodes.spawn(2, &[0, 1, 2], &[]));
    eventually("the cluster has three nodes", || has_voters(&first, 3));
    for node in [&second, &third] {
        assert_eq!(export(node), before);
    }

    // The first node's machine is lost, and a new machine replaces it.
    let lost = id_of(&second, &nodes.address(0));
    drop(first);
    let fourth = nodes.spawn(3, &[1, 2, 3], &[]);
    eventually("another node becomes the leader", || {
        members(&second).iter().any(|[id, _, role]| role == "leader" && *id != lost)
    });
    expect_exit(&second.client(&["cluster", "replace", &lost, &nodes.address(3)], b""), 0);
    expect_exit(&fourth.client(&["put", "c", "3"], b""), 0);
    assert!(has_voters(&fourth, 3), "{:?}", members(&fourth));
    assert!(export(&fourth).starts_with(&before));

    // The lost node was only powered off. When it returns, it stays out of the cluster and reports
    // what the operator should do.
    let returned = nodes.spawn(0, &[0, 1, 2], &[]);
    returned.wait_for("this node was removed from its cluster");
    expect_exit(&returned.client(&["put", "d", "4", "--timeout", "10"], b""), 2);
    assert!(text(&returned.client(&["health"], b"").stdout).contains("an empty data directory"));
    drop(returned);

    for (arguments, reason) in [
        (&["add", &nodes.address(3)][..], "is already a member of this cluster"),
        (&["remove", "00000000000000ff"], "there is no node 00000000000000ff"),
        (&["remove", "the second one"], "16 hexadecimal digits"),
        (&["replace", &lost, &nodes.address(3)], "there is no node"),
    ] {
        let rejected = third.client(&[&["cluster"], arguments].concat(), b"");
        expect_exit(&rejected, 2);
        assert!(text(&rejected.stderr).contains(reason), "{}", text(&rejected.stderr));
    }
    let leader =
        members(&third).into_iter().find(|[_, _, role]| role == "leader").expect("a leader");
    expect_exit(&third.client(&["cluster", "remove", &leader[0]], b""), 0);
    let rest = [(&second, 1), (&third, 2), (&fourth, 3)]
        .into_iter()
        .find(|(_, node)| !leader[1].ends_with(&nodes.address(*node)));
    eventually("two nodes are left", || has_voters(rest.expect("a remaining node").0, 2));
}

#[test]
fn one_node_of_three_is_recovered_as_a_new_cluster() {
    let nodes = TestCluster::with_failovers(3);
    let running: Vec<_> = (0..3).map(|node| nodes.spawn(node, &[0, 1, 2], &[])).collect();
    eventually("the cluster accepts writes", || {
        running[0].client(&["put", "a", "1"], b"").status.success()
    });
    let before = export(&running[2]);
    assert!(nodes.run_offline("recover", 2, 3).contains("in use"));
    drop(running);

    nodes.run_offline("recover", 2, 0);
    let survivor = nodes.spawn(2, &[0, 1, 2], &[]);
    assert_eq!(export(&survivor), before);
    // One of the lost nodes returns with its old data. It must not join the new cluster.
    let returned = nodes.spawn(0, &[0, 1, 2], &[]);
    expect_exit(&survivor.client(&["put", "b", "2"], b""), 0);
    expect_exit(&returned.client(&["get", "b", "--timeout", "10"], b""), 2);
    returned.wait_for("belongs to a different cluster");
    drop(returned);
    for node in 0..2 {
        std::fs::remove_dir_all(nodes.data(node)).expect("removable");
    }
    let others = [nodes.spawn(0, &[0, 1, 2], &[]), nodes.spawn(1, &[0, 1, 2], &[])];
    eventually("the cluster has three nodes again", || has_voters(&survivor, 3));
    for node in &others {
        assert_eq!(export(node), export(&survivor));
    }
}

/// A cluster node has local files just like a single node, so it must not silently skip its
/// scheduled backups.
#[test]
fn cluster_node_creates_scheduled_backups() {
    let (nodes, backups) = (TestCluster::new(3), tempfile::TempDir::new().expect("a directory"));
    ServerProcess::start(&nodes.data(0), &[]).stop();
    nodes.run_offline("init", 0, 0);
    let node =
        nodes.spawn(0, &[0, 1, 2], &["--backup-dir", backups.path().to_str().expect("UTF-8")]);
    node.wait_for("scheduled backup completed and verified");
    let backup_dir = std::fs::read_dir(backups.path())
        .expect("readable")
        .next()
        .expect("a backup")
        .expect("readable")
        .path();
    expect_exit(&run(kvstore(&["check", backup_dir.to_str().expect("UTF-8")]), b""), 0);
    node.stop();
}

#[test]
fn check_verifies_the_raft_log_of_a_cluster_node() {
    let nodes = TestCluster::new(3);
    ServerProcess::start(&nodes.data(0), &[]).stop();
    nodes.run_offline("init", 0, 0);
    let node = nodes.spawn(0, &[0, 1, 2], &[]);
    expect_exit(&node.client(&["put", "a", "1"], b""), 0);
    node.stop();
    let check = || run(kvstore(&["check", nodes.data(0).to_str().expect("UTF-8")]), b"");
    expect_exit(&check(), 0);
    std::fs::remove_file(nodes.data(0).join("raft/MARK")).expect("removable");
    let corrupt = check();
    expect_exit(&corrupt, 4);
    assert!(text(&corrupt.stdout).contains("the cluster's log"), "{}", text(&corrupt.stdout));
}

/// The Raft log must not keep request bodies alive, because they would use up the memory budget for
/// requests.
#[test]
fn node_with_little_memory_keeps_accepting_writes() {
    let nodes = TestCluster::new(3);
    ServerProcess::start(&nodes.data(0), &[]).stop();
    nodes.run_offline("init", 0, 0);
    let node = nodes.spawn(0, &[0, 1, 2], &["--memory-mb", "64"]);
    let large = "v".repeat(1 << 20);
    for number in 0..24 {
        expect_exit(&node.client(&["put", &format!("large-{number}"), "-"], large.as_bytes()), 0);
    }
}
