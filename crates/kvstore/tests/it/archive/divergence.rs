//! Archived writes that a server lacks are reported and kept until an operator discards them.

use std::path::Path;

use super::{DRAIN_MS, Site, caught_up, entries, health, problem_with, put, run_suggested, says};
use crate::support::{
    cluster_nodes::Nodes,
    running::{Server, eventually, expect_exit, kvstore, run, text},
};

#[test]
fn a_stale_volume_is_reported_until_its_missing_writes_are_discarded() {
    let site = Site::new();
    site.serve("data").stop();
    // The long interval puts revisions 2 to 4 into one log object, so the copy separates from the original inside that object.
    let arguments = ["--archive", &site.place(), "--archive-every", "1h", "--drain-ms", DRAIN_MS];
    let server = Server::start(Path::new(&site.path("data")), &arguments);
    put(&server, "k", "1");
    caught_up(&server);
    put(&server, "k", "2");
    site.copy("data", "stale");
    put(&server, "lost", "3");
    put(&server, "lost", "4");
    let newer = entries(&server);
    server.stop();

    let server = site.serve("stale");
    let problem = problem_with(&server, "revisions 3 to 4 of history");
    server.wait_for("acknowledged writes that this server does not have");
    eventually("the metric is set", || {
        server.http_get("/metrics").contains("kvstore_archive_problem{kind=\"missing_writes\"} 1\n")
    });
    let refused = run_suggested(&problem, "archive discard", "", &["--yes"]);
    expect_exit(&refused, 2);
    says(&text(&refused.stderr), &["is the only restorable history"]);
    put(&server, "k", "on the stale volume");
    let served = entries(&server);
    server.stop();

    let server = site.serve("stale");
    let problem = problem_with(&server, "revisions 3 to 4 of history");
    expect_exit(&run_suggested(&problem, "restore", &site.path("recovered"), &[]), 0);
    assert_eq!(entries(&Server::start(Path::new(&site.path("recovered")), &[])), newer);
    says(
        &text(&site.restore("default", &[]).stderr),
        &["warning: the restored store does not contain revisions 3 to 4"],
    );
    let unconfirmed = run_suggested(&problem, "archive discard", "", &[]);
    expect_exit(&unconfirmed, 2);
    says(&text(&unconfirmed.stderr), &["the only one that contains revisions 3 to 4", "--yes"]);
    says(
        &expect_exit(&run_suggested(&problem, "archive discard", "", &["--yes"]), 0),
        &["discarded history"],
    );
    expect_exit(&server.client(&["archive", "snapshot"], b""), 0);
    eventually("the problem ends", || health(&server)["problem"].is_null());
    assert_eq!(site.check(0).matches("restorable: ").count(), 1);
    assert_eq!(
        site.restored(&["--at", "3"]),
        served,
        "the shared part of the log object still leads to this state"
    );
}

#[test]
fn restore_if_new_fails_on_a_stale_volume_but_not_on_an_unavailable_archive() {
    let site = Site::new();
    let server = site.serve("data");
    put(&server, "k", "1");
    server.stop();
    site.copy("data", "stale");
    expect_exit(&site.restore("never-served", &[]), 0);
    expect_exit(&site.restore("never-served", &["--if-new"]), 0);
    let server = site.serve("data");
    put(&server, "k", "2");
    server.stop();

    says(&expect_exit(&site.restore("data", &["--if-new"]), 0), &["has a store"]);
    for stale in ["stale", "never-served"] {
        let output = site.restore(stale, &["--if-new"]);
        expect_exit(&output, 2);
        says(&text(&output.stderr), &["is stale", "revisions 2 to 2"]);
    }
    let mut unavailable =
        kvstore(&["restore", "s3://bucket/path", "--data-dir", &site.path("stale"), "--if-new"]);
    let endpoint = format!("http://127.0.0.1:{}", kvstore_testkit::free_port().expect("a port"));
    unavailable.env("AWS_ENDPOINT_URL", endpoint).env("AWS_EC2_METADATA_DISABLED", "true");
    unavailable.env("AWS_ACCESS_KEY_ID", "key").env("AWS_SECRET_ACCESS_KEY", "secret");
    let output = run(unavailable, b"");
    says(
        &(expect_exit(&output, 0) + &text(&output.stderr)),
        &["has a store", "could not be compared"],
    );
}

#[test]
fn both_servers_of_an_overlapping_deployment_report_the_writes_that_they_lack() {
    let site = Site::new();
    let old = site.serve("old");
    put(&old, "order:1", "before the deployment");
    caught_up(&old);
    expect_exit(&site.restore("new", &["--if-new"]), 0);
    let new = site.serve("new");
    assert!(health(&new)["problem"].is_null());
    put(&old, "order:2", "only on the old server");
    put(&old, "order:3", "only on the old server");
    caught_up(&old);
    put(&new, "order:4", "only on the new server");

    problem_with(&old, "writes that this server does not have: revisions 2 to 1");
    let last = entries(&old);
    old.stop();
    let problem = problem_with(&new, "revisions 2 to 3 of history");
    expect_exit(&run_suggested(&problem, "restore", &site.path("recovered"), &[]), 0);
    assert_eq!(entries(&Server::start(Path::new(&site.path("recovered")), &[])), last);
}

#[test]
fn a_cluster_that_starts_from_stale_data_reports_the_writes_that_it_lacks() {
    let (site, nodes) = (Site::new(), Nodes::new(3));
    let server = site.serve("data");
    put(&server, "k", "1");
    server.stop();
    expect_exit(
        &run(
            kvstore(&[
                "restore",
                &site.place(),
                "--data-dir",
                nodes.data(0).to_str().expect("UTF-8"),
            ]),
            b"",
        ),
        0,
    );
    // A single missing record is fewer than the records that a new cluster adds.
    let server = site.serve("data");
    put(&server, "k", "2");
    server.stop();
    nodes.offline("init", 0, 0);
    let leader =
        nodes.start_with(0, &[0, 1, 2], &["--archive", &site.place(), "--archive-every", "1"]);
    caught_up(&leader);
    problem_with(&leader, "revisions 2 to 2 of history");
}

#[test]
fn a_point_in_time_restore_is_not_reported_even_after_the_next_restore() {
    let site = Site::new();
    let server = site.serve("data");
    let (revision, _) = put(&server, "k", "correct");
    put(&server, "k", "mistake");
    server.stop();
    for (name, arguments) in [("rewound", &["--at", &revision][..]), ("next", &[])] {
        let output = site.restore(name, arguments);
        assert!(output.status.success() && !text(&output.stderr).contains("warning"), "{output:?}");
        let server = site.serve(name);
        put(&server, "k", name);
        expect_exit(&server.client(&["archive", "snapshot"], b""), 0);
        assert!(!server.stop().contains("ERROR"));
    }
}
