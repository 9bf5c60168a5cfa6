//! Generates the stored-data fixtures for a new format. Run these tests with the version that
//! introduces the format.

use std::{fs, path::Path};

use kvstore_embedded::DATA_FORMAT;
use kvstore_testkit::PostgresServer;
use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{
    ROOT_TOKEN,
    collections::{REDIS, serve_postgres, write_collections},
    entries::{exported, to_lines},
    exchange::send,
    field_ttls::write_field_ttls,
    fixture_path,
    groups::write_groups,
    libraries::write_libraries,
    names::write_names,
    requests::{idempotent_requests, send_all},
    tarball,
};
use crate::{
    archive::{ArchiveFixture, wait_until_archived},
    support::{
        cluster_nodes::{ALL, TestCluster},
        running::{ServerProcess, eventually, expect_exit, kvstore, run, text},
    },
};

/// Writes every kind of data, and waits until the entry with a short TTL has expired.
fn seed(server: &ServerProcess) {
    send_all("stored/seed.ndjson", &server.url);
    eventually("an entry expires", || {
        server.http_get("/kv-store/v1/kv/ttl%2Fshort/").contains(" 404 ")
    });
}

fn save_entries(server: &ServerProcess, path: &Path) {
    fs::write(path, to_lines(&exported(&server.url))).expect("a file");
}

/// Creates the directory of a new data set, including the requests that tests will retry against
/// it.
fn new_set(name: &str) -> std::path::PathBuf {
    let set = fixture_path("stored").join(name);
    fs::create_dir(&set)
        .expect("the data set does not exist yet (existing sets must never change)");
    fs::write(set.join("repeats.ndjson"), idempotent_requests("stored/seed.ndjson"))
        .expect("a file");
    set
}

#[test]
#[ignore = "writes fixtures to the source tree"]
fn generate_data_directory_and_backup_fixtures() {
    let set = new_set(&format!("format-{DATA_FORMAT}"));
    let dir = TempDir::new().expect("a directory");
    for name in ["stopped", "killed"] {
        let data = dir.path().join(name);
        let mut server = ServerProcess::start(&data, &[]);
        seed(&server);
        save_entries(&server, &set.join(format!("{name}.ndjson")));
        if name == "stopped" {
            let backup_dir = dir.path().join("backup");
            expect_exit(&server.client(&["backup", backup_dir.to_str().expect("UTF-8")], b""), 0);
            server.stop();
            tarball::pack(&backup_dir, &set.join("backup.tar.zst"));
        } else {
            server.signal(Signal::KILL);
            server.wait();
        }
        pack_data(&data, &set.join(format!("{name}.tar.zst")));
    }
}

/// Archives a data directory without RocksDB's diagnostic `LOG` files.
fn pack_data(data: &Path, path: &Path) {
    let children = |dir: &Path| {
        fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("an entry").path())
    };
    for file in children(data).filter(|path| path.is_dir()).flat_map(|dir| children(&dir)) {
        if file.file_name().is_some_and(|name| name.to_string_lossy().starts_with("LOG")) {
            fs::remove_file(file).expect("removable");
        }
    }
    tarball::pack(data, path);
}

/// Sends a request with `token` and returns one string field of the JSON response.
fn request_field(
    server: &ServerProcess,
    token: &str,
    line: &str,
    body: Option<Value>,
    field: &str,
) -> String {
    let headers = [
        ("Authorization".into(), format!("Bearer {token}")),
        ("Content-Type".into(), "application/json".into()),
    ]
    .into();
    let response = send(
        &server.url,
        line,
        &headers,
        body.map(|body| body.to_string()).as_ref().map(String::as_bytes),
    );
    let response: Value = serde_json::from_slice(&response.body).expect("JSON");
    response
        .get(field)
        .and_then(Value::as_str)
        .ok_or(&response)
        .expect("the field exists")
        .to_owned()
}

#[test]
#[ignore = "writes fixtures to the source tree"]
fn generate_cluster_fixtures() {
    for name in ["stopped", "killed"] {
        let nodes = TestCluster::with_failovers(3);
        if name == "killed" {
            ServerProcess::start(&nodes.data(0), &[]).stop();
            nodes.run_offline("init", 0, 0);
        }
        let mut running = Vec::from(nodes.spawn_members(&[]));
        let followers = |node: &ServerProcess| {
            text(&node.client(&["cluster", "status"], b"").stdout).matches("follower").count()
        };
        eventually("the cluster is ready", || {
            running
                .iter()
                .all(|node| followers(node) == 2 && node.client(&["list"], b"").status.success())
        });
        let identity = fs::read_to_string(nodes.data(0).join("IDENTITY")).expect("a file");
        let set = new_set(&format!(
            "cluster-{}-{name}",
            identity.split_whitespace().nth(2).expect("the format")
        ));
        if name == "killed" {
            running.pop();
        }
        let cursor =
            request_field(&running[0], "", "GET /kv-store/v1/changes/", None, "next_cursor");
        let changes =
            json!({ "request": format!("GET /kv-store/v1/changes/?prefix=text&cursor={cursor}") });
        fs::write(set.join("changes.ndjson"), format!("{changes}\n")).expect("a file");
        seed(&running[0]);
        save_entries(&running[0], &set.join("entries.ndjson"));
        if name == "stopped" {
            let backup_dir = nodes.data(0).with_file_name("backup");
            expect_exit(
                &running[0].client(&["backup", backup_dir.to_str().expect("UTF-8")], b""),
                0,
            );
            tarball::pack(&backup_dir, &set.join("backup.tar.zst"));
            running.drain(..).for_each(|node| drop(node.stop()));
        }
        drop(running);
        fs::write(
            set.join("urls.txt"),
            ALL.map(|node| format!("http://{}\n", nodes.address(node))).concat(),
        )
        .expect("a file");
        for node in ALL {
            pack_data(&nodes.data(node), &set.join(format!("node-{node}.tar.zst")));
        }
    }
}

/// The archive contains every kind of object. It has a single node's snapshot and log, then a gap,
/// and then the snapshot and log of the cluster that was created from that node.
#[test]
#[ignore = "writes fixtures to the source tree"]
fn generate_archive_fixture() {
    let set = new_set(&format!("archive-{}", env!("CARGO_PKG_VERSION")));
    let (fixture, nodes) = (ArchiveFixture::new(), TestCluster::with_failovers(3));
    let location = fixture.location();
    let put = |server: &ServerProcess, key: &str| {
        eventually("the write succeeds", || {
            server.client(&["put", key], &[b'v'; 5_000]).status.success()
        })
    };
    let server = ServerProcess::start(&nodes.data(0), &[]);
    put(&server, "in the first snapshot");
    server.stop();
    let server = ServerProcess::start(&nodes.data(0), &["--archive", &location]);
    wait_until_archived(&server);
    seed(&server);
    save_entries(&server, &set.join("single.ndjson"));
    server.stop();
    let check_report = expect_exit(&run(kvstore(&["check", &location, "-o", "json"]), b""), 0);
    let check_report: Value = serde_json::from_str(&check_report).expect("JSON");
    fs::write(
        set.join("single.txt"),
        format!(
            "{}\n",
            check_report.pointer("/restorable/0/to").and_then(Value::as_str).expect("a time")
        ),
    )
    .expect("a file");
    nodes.run_offline("init", 0, 0);
    for key in ["of the first term", "of the second term"] {
        let server = nodes.spawn(0, &[0, 1, 2], &["--archive", &location, "--archive-every", "1"]);
        put(&server, key);
        wait_until_archived(&server);
        save_entries(&server, &set.join("cluster.ndjson"));
        server.stop();
    }
    tarball::pack(Path::new(&location), &set.join("place.tar.zst"));
}

#[test]
#[ignore = "writes fixtures to the source tree"]
fn generate_token_and_signed_url_fixture() {
    let set = fixture_path("stored").join(format!("access-{}", env!("CARGO_PKG_VERSION")));
    fs::create_dir(&set)
        .expect("the data set does not exist yet (existing sets must never change)");
    let dir = TempDir::new().expect("a directory");
    let data = dir.path().join("stopped");
    let server = ServerProcess::start_with(&data, &[], &[("KVSTORE_TOKEN", ROOT_TOKEN)]);
    let time = request_field(
        &server,
        ROOT_TOKEN,
        "PUT /kv-store/v1/kv/todo:1/",
        Some(json!({ "value": "milk" })),
        "updated_at",
    );
    let tokens = [
        json!({ "name": "reader", "rights": ["read"] }),
        json!({ "name": "app", "rights": ["read", "write"], "prefixes": ["todo:", "é/"], "ttl": 86_400, "requests_per_second": 100 }),
        json!({ "name": "revoked", "rights": ["read", "admin"] }),
    ];
    let tokens = tokens.map(|token| {
        request_field(&server, ROOT_TOKEN, "POST /kv-store/v1/tokens/", Some(token), "token")
    });
    let mut requests = Vec::new();
    for token in tokens.iter().map(String::as_str).chain([ROOT_TOKEN]) {
        for path in ["/kv-store/v1/kv/todo:1/", "/kv-store/v1/kv/todo:1/?raw=true"] {
            let link = request_field(
                &server,
                token,
                "POST /kv-store/v1/links/",
                Some(json!({ "path": path })),
                "url",
            );
            requests.push(json!({ "request": format!("GET {link}") }));
        }
        for (method, path) in
            [("GET", "kv/todo:1"), ("GET", "kv/other"), ("DELETE", "kv/todo:2"), ("GET", "tokens")]
        {
            requests.push(
                json!({ "request": format!("{method} /kv-store/v1/{path}/"), "with": { "Authorization": format!("Bearer {token}") } }),
            );
        }
    }
    let headers = [("Authorization".into(), format!("Bearer {ROOT_TOKEN}"))].into();
    assert_eq!(
        send(&server.url, "DELETE /kv-store/v1/tokens/revoked/", &headers, None).status,
        204
    );
    server.stop();
    fs::write(set.join("time.txt"), time + "\n").expect("a file");
    fs::write(
        set.join("requests.ndjson"),
        requests.iter().map(|request| format!("{request}\n")).collect::<String>(),
    )
    .expect("a file");
    pack_data(&data, &set.join("stopped.tar.zst"));
}

#[test]
#[ignore = "writes fixtures to the source tree"]
fn generate_postgres_fixture() {
    let postgres = PostgresServer::shared().expect("PostgreSQL starts");
    let url = postgres.create_database().expect("a database");
    let server = serve_postgres(&url);
    let schema = postgres
        .sql(
            url.rsplit('/').next().expect("a name"),
            "SELECT max(version) FROM refinery_schema_history",
        )
        .expect("a schema");
    let set = new_set(&format!("postgres-{schema}"));
    seed(&server);
    let cursor = request_field(&server, "", "GET /kv-store/v1/changes/", None, "next_cursor");
    fs::write(set.join("cursor.txt"), cursor + "\n").expect("a file");
    save_entries(&server, &set.join("entries.ndjson"));
    server.stop();
    dump_database(&postgres, &url, &set);
}

fn dump_database(postgres: &PostgresServer, url: &str, set: &Path) {
    let dumped = postgres
        .tool("pg_dump")
        .expect("PostgreSQL is installed")
        .arg(url)
        .output()
        .expect("a dump");
    assert!(dumped.status.success(), "{}", String::from_utf8_lossy(&dumped.stderr));
    tarball::write(&set.join("dump.sql.zst"), &dumped.stdout);
}

#[test]
#[ignore = "writes fixtures to the source tree"]
fn generate_collection_fixtures() {
    generate_every_storage("collections", write_collections);
}

#[test]
#[ignore = "writes fixtures to the source tree"]
fn generate_field_ttl_fixtures() {
    generate_every_storage("field-ttls", write_field_ttls);
}

fn generate_every_storage(name: &str, write: fn(&ServerProcess)) {
    let set = fixture_path("stored").join(format!("{name}-{DATA_FORMAT}"));
    fs::create_dir(&set)
        .expect("the data set does not exist yet (existing sets must never change)");
    let (fixture, nodes) = (ArchiveFixture::new(), TestCluster::with_failovers(3));
    let [data, backup, archive] =
        ["killed", "backup", "archive"].map(|name| nodes.dir().join(name));
    let flags = ["--archive", &fixture.location(), "--archive-every", "1", REDIS[0], REDIS[1]];
    let server = ServerProcess::start(&data, &flags);
    wait_until_archived(&server);
    write(&server);
    wait_until_archived(&server);
    expect_exit(&server.client(&["backup", backup.to_str().expect("UTF-8")], b""), 0);
    drop(server);
    fs::rename(fixture.location(), &archive).expect("the archive is moved");
    pack_data(&data, &set.join("killed.tar.zst"));
    tarball::pack(&backup, &set.join("backup.tar.zst"));
    tarball::pack(&archive, &set.join("archive.tar.zst"));

    let running = nodes.spawn_members(&REDIS);
    eventually("the cluster is ready", || running[0].http_get("/readyz").contains(" 200 "));
    write(&running[0]);
    drop(running);
    pack_data(&nodes.data(0), &set.join("node-0.tar.zst"));

    let postgres = PostgresServer::shared().expect("PostgreSQL starts");
    let url = postgres.create_database().expect("a database");
    let server = serve_postgres(&url);
    write(&server);
    server.stop();
    dump_database(&postgres, &url, &set);
}

#[test]
#[ignore = "writes fixtures to the source tree"]
fn generate_group_fixture() {
    generate_killed_node("groups", write_groups);
}

#[test]
#[ignore = "writes fixtures to the source tree"]
fn generate_name_fixture() {
    generate_killed_node("names", write_names);
}

#[test]
#[ignore = "writes fixtures to the source tree"]
fn generate_library_fixture() {
    generate_killed_node("libraries", write_libraries);
}

fn generate_killed_node(name: &str, write: fn(&ServerProcess)) {
    let set = fixture_path("stored").join(format!("{name}-{DATA_FORMAT}"));
    fs::create_dir(&set).expect("the data set does not exist yet");
    let dir = TempDir::new().expect("a directory");
    let data = dir.path().join("killed");
    write(&ServerProcess::start(&data, &REDIS));
    pack_data(&data, &set.join("killed.tar.zst"));
}
