//! Tests servers that lack some of the writes in their archive. Those writes must be reported, and
//! must stay in the archive until an operator discards them.

use std::path::Path;

use super::{
    ArchiveFixture, DRAIN_MS, archive_health, assert_contains_all, export_entries, put,
    run_suggested, wait_for_problem, wait_until_archived,
};
use crate::support::{
    cluster_nodes::TestCluster,
    running::{ServerProcess, eventually, expect_exit, kvstore, run, text},
};

#[test]
fn a_stale_volume_is_reported_until_its_missing_writes_are_discarded() {
    let fixture = ArchiveFixture::new();
    fixture.serve("data").stop();
    // The long interval puts the last three writes into one log object, so the copy diverges from the
    // original in the middle of that object.
    let arguments =
        ["--archive", &fixture.location(), "--archive-every", "1h", "--drain-ms", DRAIN_MS];
    let server = ServerProcess::start(Path::new(&fixture.path("data")), &arguments);
    put(&server, "k", "1");
    wait_until_archived(&server);
    put(&server, "k", "2");
    fixture.copy("data", "stale");
    let (first_lost, _) = put(&server, "lost", "3");
    let lost = format!("revisions {first_lost} to {}", put(&server, "lost", "4").0);
    let newer = export_entries(&server);
    server.stop();

    let server = fixture.serve("stale");
    let problem = wait_for_problem(&server, &format!("{lost} of history"));
    server.wait_for("acknowledged writes that this server does not have");
    eventually("the metric is set", || {
        server.http_get("/metrics").contains("kvstore_archive_problem{kind=\"missing_writes\"} 1\n")
    });
    let rejected = run_suggested(&problem, "archive discard", "", &["--yes"]);
    expect_exit(&rejected, 2);
    assert_contains_all(&text(&rejected.stderr), &["is the only restorable history"]);
    let (on_stale_volume, _) = put(&server, "k", "on the stale volume");
    let served = export_entries(&server);
    server.stop();

    let server = fixture.serve("stale");
    let problem = wait_for_problem(&server, &format!("{lost} of history"));
    expect_exit(&run_suggested(&problem, "restore", &fixture.path("recovered"), &[]), 0);
    assert_eq!(
        export_entries(&ServerProcess::start(Path::new(&fixture.path("recovered")), &[])),
        newer
    );
    assert_contains_all(
        &text(&fixture.restore("default", &[]).stderr),
        &[&format!("warning: the restored store does not contain {lost}")],
    );
    let unconfirmed = run_suggested(&problem, "archive discard", "", &[]);
    expect_exit(&unconfirmed, 2);
    assert_contains_all(
        &text(&unconfirmed.stderr),
        &[&format!("the only one that contains {lost}"), "--yes"],
    );
    assert_contains_all(
        &expect_exit(&run_suggested(&problem, "archive discard", "", &["--yes"]), 0),
        &["discarded history"],
    );
    expect_exit(&server.client(&["archive", "snapshot"], b""), 0);
    eventually("the problem clears", || archive_health(&server)["problem"].is_null());
    assert_eq!(fixture.check(0).matches("restorable: ").count(), 1);
    assert_eq!(
        fixture.restore_and_export(&["--at", &on_stale_volume]),
        served,
        "the records that both histories share must remain restorable after the discard"
    );
}

#[test]
fn restore_if_new_fails_on_a_stale_volume_but_not_on_an_unavailable_archive() {
    let fixture = ArchiveFixture::new();
    let server = fixture.serve("data");
    put(&server, "k", "1");
    let first_missing = server.revision("k") + 1;
    server.stop();
    fixture.copy("data", "stale");
    expect_exit(&fixture.restore("never-served", &[]), 0);
    expect_exit(&fixture.restore("never-served", &["--if-new"]), 0);
    let server = fixture.serve("data");
    let (lost, _) = put(&server, "k", "2");
    server.stop();

    assert_contains_all(&expect_exit(&fixture.restore("data", &["--if-new"]), 0), &["has a store"]);
    for stale in ["stale", "never-served"] {
        let output = fixture.restore(stale, &["--if-new"]);
        expect_exit(&output, 2);
        assert_contains_all(
            &text(&output.stderr),
            &["is stale", &format!("revisions {first_missing} to {lost}")],
        );
    }
    let mut unavailable =
        kvstore(&["restore", "s3://bucket/path", "--data-dir", &fixture.path("stale"), "--if-new"]);
    let endpoint = format!("http://127.0.0.1:{}", kvstore_testkit::free_port().expect("a port"));
    unavailable.env("AWS_ENDPOINT_URL", endpoint).env("AWS_EC2_METADATA_DISABLED", "true");
    unavailable.env("AWS_ACCESS_KEY_ID", "key").env("AWS_SECRET_ACCESS_KEY", "secret");
    let output = run(unavailable, b"");
    assert_contains_all(
        &(expect_exit(&output, 0) + &text(&output.stderr)),
        &["has a store", "could not compare"],
    );
}

#[test]
fn both_servers_of_an_overlapping_deployment_report_the_writes_that_they_lack() {
    let fixture = ArchiveFixture::new();
    let old = fixture.serve("old");
    put(&old, "order:1", "before the deployment");
    wait_until_archived(&old);
    expect_exit(&fixture.restore("new", &["--if-new"]), 0);
    let new = fixture.serve("new");
    assert!(archive_health(&new)["problem"].is_null());
    let (first, _) = put(&old, "order:2", "only on the old server");
    let (last_on_old, _) = put(&old, "order:3", "only on the old server");
    wait_until_archived(&old);
    put(&new, "order:4", "only on the new server");

    wait_for_problem(
        &old,
        &format!("writes that this server does not have: revisions {first} to 1"),
    );
    let last = export_entries(&old);
    old.stop();
    let problem = wait_for_problem(&new, &format!("revisions {first} to {last_on_old} of history"));
    expect_exit(&run_suggested(&problem, "restore", &fixture.path("recovered"), &[]), 0);
    assert_eq!(
        export_entries(&ServerProcess::start(Path::new(&fixture.path("recovered")), &[])),
        last
    );
}

#[test]
fn a_cluster_that_starts_from_stale_data_reports_the_writes_that_it_lacks() {
    let (fixture, nodes) = (ArchiveFixture::new(), TestCluster::with_failovers(3));
    let server = fixture.serve("data");
    put(&server, "k", "1");
    let first_missing = server.revision("k") + 1;
    server.stop();
    expect_exit(
        &run(
            kvstore(&[
                "restore",
                &fixture.location(),
                "--data-dir",
                nodes.data(0).to_str().expect("UTF-8"),
            ]),
            b"",
        ),
        0,
    );
    // The stale data lacks only one record. A new cluster writes more records than that at startup,
    // so comparing only the ends of the logs would not reveal the missing write.
    let server = fixture.serve("data");
    let (lost, _) = put(&server, "k", "2");
    server.stop();
    nodes.run_offline("init", 0, 0);
    let leader =
        nodes.spawn(0, &[0, 1, 2], &["--archive", &fixture.location(), "--archive-every", "1"]);
    wait_until_archived(&leader);
    wait_for_problem(&leader, &format!("revisions {first_missing} to {lost} of history"));
}

#[test]
fn writes_undone_by_point_in_time_restore_are_never_reported_as_missing() {
    let fixture = ArchiveFixture::new();
    let server = fixture.serve("data");
    let (revision, _) = put(&server, "k", "correct");
    put(&server, "k", "mistake");
    server.stop();
    for (name, arguments) in [("rewound", &["--at", &revision][..]), ("next", &[])] {
        let output = fixture.restore(name, arguments);
        assert!(output.status.success() && !text(&output.stderr).contains("warning"), "{output:?}");
        let server = fixture.serve(name);
        put(&server, "k", name);
        expect_exit(&server.client(&["archive", "snapshot"], b""), 0);
        assert!(!server.stop().contains("ERROR"));
    }
}
