//! Tests TLS connections to PostgreSQL with each `sslmode`, and to Redis with `rediss://`.

use std::fs;

use kvstore_testkit::{PostgresOptions, PostgresServer, RedisServer, TestCa, free_port};
use tempfile::TempDir;

use crate::support::running::{ServerProcess, eventually, expect_exit, kvstore, run, text};

/// Starts a PostgreSQL server whose certificate is only valid for `localhost`.
fn start_postgres_with_tls(ca: &TestCa) -> PostgresServer {
    let certificate = Some(ca.issue(&["localhost"]).expect("a certificate"));
    PostgresServer::start(PostgresOptions { certificate, ..PostgresOptions::default() })
        .expect("PostgreSQL starts")
}

/// Runs `kvstore migrate` and returns its stderr if it fails.
fn migrate(environment: &[(&str, &str)]) -> Result<(), String> {
    let mut command = kvstore(&["migrate", "--storage", "postgres"]);
    command.envs(environment.iter().copied());
    let output = run(command, b"");
    if output.status.success() { Ok(()) } else { Err(text(&output.stderr)) }
}

/// Returns whether all kvstore connections are encrypted, or `None` if there are no connections.
fn is_encrypted(postgres: &PostgresServer) -> Option<bool> {
    let sql = "SELECT bool_and(ssl) FROM pg_stat_ssl JOIN pg_stat_activity USING (pid) WHERE \
        application_name = 'kvstore'";
    match postgres.sql("postgres", sql).expect("a result").as_str() {
        "t" => Some(true),
        "f" => Some(false),
        _ => None,
    }
}

#[test]
#[expect(clippy::too_many_lines, reason = "a test lists its cases in one place")]
fn each_sslmode_behaves_as_in_libpq() {
    let (trusted, other) = (TestCa::new().expect("a CA"), TestCa::new().expect("a CA"));
    let postgres = start_postgres_with_tls(&trusted);
    let plain = PostgresServer::shared().expect("PostgreSQL starts");
    let (port, plain_port) = (postgres.port(), plain.port());
    let (trusted, other) =
        (trusted.file().display().to_string(), other.file().display().to_string());
    let url_for =
        |host: &str, query: &str| format!("postgres://postgres@{host}:{port}/postgres?{query}");
    for url in [
        url_for("127.0.0.1", "sslmode=require"),
        url_for("127.0.0.1", "sslmode=prefer"),
        url_for("127.0.0.1", "sslmode=disable"),
        url_for("127.0.0.1", &format!("sslmode=verify-ca&sslrootcert={trusted}")),
        url_for("localhost", &format!("sslmode=verify-full&sslrootcert={trusted}")),
        format!(
            "host=localhost port={port} user=postgres sslmode=verify-full sslrootcert='{trusted}'"
        ),
        format!(
            "host={} port={port} user=postgres sslmode=require",
            postgres.socket_dir().display()
        ),
        format!("postgres://postgres@127.0.0.1:{plain_port}/postgres?sslmode=prefer"),
    ] {
        migrate(&[("KVSTORE_DATABASE_URL", &url)]).expect(&url);
    }
    let untrusted_ca_message = "is not signed by a trusted CA";
    for (url, reason) in [
        (
            url_for("127.0.0.1", &format!("sslmode=verify-full&sslrootcert={trusted}")),
            "does not match the host name",
        ),
        (
            url_for("localhost", &format!("sslmode=verify-full&sslrootcert={other}")),
            untrusted_ca_message,
        ),
        (
            url_for("127.0.0.1", &format!("sslmode=verify-ca&sslrootcert={other}")),
            untrusted_ca_message,
        ),
        (
            url_for("127.0.0.1", &format!("sslmode=require&sslrootcert={other}")),
            untrusted_ca_message,
        ),
        (url_for("localhost", "sslmode=verify-full"), untrusted_ca_message),
        (url_for("localhost", "sslmode=verify-ca"), "verify-ca without sslrootcert"),
        (
            url_for("localhost", "sslmode=verify-ca&sslrootcert=system"),
            "requires sslmode=verify-full",
        ),
        (url_for("localhost", "sslmode=verify-full&sslrootcert=system"), untrusted_ca_message),
        (url_for("127.0.0.1", &format!("sslrootcert={trusted}")), "does not match the host name"),
        (
            url_for("localhost", "sslmode=verify-full&sslrootcert=/nowhere.pem"),
            "cannot load the certificates in /nowhere.pem",
        ),
        (
            url_for("localhost", "sslmode=verify-full&sslrootcert=/dev/null"),
            "contains no certificates",
        ),
        (
            url_for("localhost", "sslmode=sometimes"),
            "use disable, allow, prefer, require, verify-ca or verify-full",
        ),
        (
            format!("postgres://postgres@127.0.0.1:{plain_port}/postgres?sslmode=require"),
            "does not support TLS",
        ),
    ] {
        let message = migrate(&[("KVSTORE_DATABASE_URL", &url)]).expect_err(&url);
        assert!(
            message.contains(reason)
                && message.contains("KVSTORE_DATABASE_URL")
                && message.lines().count() == 1,
            "unexpected message for {url}: {message}"
        );
    }
    let port = port.to_string();
    let variables_with_ca = |roots| {
        [
            ("POSTGRES_HOST", "localhost"),
            ("POSTGRES_PORT", &*port),
            ("POSTGRES_SSLMODE", "verify-full"),
            ("POSTGRES_SSLROOTCERT", roots),
        ]
    };
    migrate(&variables_with_ca(&trusted)).expect("the certificate is signed by the trusted CA");
    let message = migrate(&variables_with_ca(&other))
        .expect_err("the certificate is signed by a different CA");
    assert!(
        message.contains(untrusted_ca_message) && message.contains("POSTGRES_SSLROOTCERT"),
        "{message}"
    );
}

/// `SSL_CERT_FILE` makes the test's CA one of the system's, like a public CA that signs any name.
#[test]
fn system_ca_is_trusted_only_with_a_check_of_the_host_name() {
    let public = TestCa::new().expect("a CA");
    let postgres = start_postgres_with_tls(&public);
    let roots = public.file().display().to_string();
    let migrate = |variables: &[(&str, &str)]| {
        migrate(&[&[("SSL_CERT_FILE", roots.as_str())], variables].concat())
    };

    let port = postgres.port().to_string();
    let url = format!("postgres://postgres@127.0.0.1:{port}/postgres");
    let with_mode = format!("{url}?sslmode=verify-ca");
    let with_empty_file = format!("{with_mode}&sslrootcert=");
    let pairs = format!("host=127.0.0.1 port={port} user=postgres sslmode=verify-ca");
    let refused: [&[(&str, &str)]; 5] = [
        &[("KVSTORE_DATABASE_URL", &with_mode)],
        &[("KVSTORE_DATABASE_URL", &with_empty_file)],
        &[("KVSTORE_DATABASE_URL", &pairs)],
        &[("KVSTORE_DATABASE_URL", &url), ("PGSSLMODE", "verify-ca")],
        &[
            ("POSTGRES_HOST", "127.0.0.1"),
            ("POSTGRES_PORT", &port),
            ("POSTGRES_SSLMODE", "verify-ca"),
        ],
    ];
    for variables in refused {
        let message = migrate(variables).expect_err("the certificate is for another name");
        assert!(message.contains("verify-ca without sslrootcert"), "{variables:?}: {message}");
    }

    let full = format!("postgres://postgres@localhost:{port}/postgres?sslmode=verify-full");
    let socket = pairs.replace("127.0.0.1", &postgres.socket_dir().display().to_string());
    let accepted: [&[(&str, &str)]; 3] = [
        &[("KVSTORE_DATABASE_URL", &full)],
        &[("KVSTORE_DATABASE_URL", &socket)],
        &[("KVSTORE_DATABASE_URL", &with_mode), ("PGSSLROOTCERT", &roots)],
    ];
    for variables in accepted {
        assert_eq!(migrate(variables).err(), None, "{variables:?}");
    }
}

#[test]
fn default_root_certificate_applies_as_in_libpq() {
    let (trusted, other) = (TestCa::new().expect("a CA"), TestCa::new().expect("a CA"));
    let postgres = start_postgres_with_tls(&trusted);
    let home = tempfile::tempdir().expect("a directory");
    let roots = home.path().join(".postgresql/root.crt");
    std::fs::create_dir_all(home.path().join(".postgresql")).expect("a directory");

    for (ca, connects) in [(&trusted, true), (&other, false)] {
        std::fs::copy(ca.file(), &roots).expect("a copy");
        for mode in ["require", "verify-ca", "verify-full"] {
            let url = format!(
                "postgres://postgres@localhost:{}/postgres?sslmode={mode}",
                postgres.port()
            );
            let home = home.path().to_str().expect("a name");
            let result = migrate(&[("KVSTORE_DATABASE_URL", &url), ("HOME", home)]);
            assert_eq!(result.is_ok(), connects, "{mode}: {result:?}");
        }
    }
}

#[test]
fn server_uses_tls_to_postgres_and_rejects_an_untrusted_certificate() {
    let (trusted, other) = (TestCa::new().expect("a CA"), TestCa::new().expect("a CA"));
    let postgres = start_postgres_with_tls(&trusted);
    let serve = |query: &str| {
        let mut command = kvstore(&[
            "serve",
            "--storage",
            "postgres",
            "--listen",
            "127.0.0.1:0",
            "--database-url",
        ]);
        command.arg(format!("postgres://postgres@localhost:{}/postgres?{query}", postgres.port()));
        command
    };
    let verified = format!("sslmode=verify-full&sslrootcert={}", trusted.file().display());
    for (query, encrypted) in [(verified.as_str(), true), ("", true), ("sslmode=disable", false)] {
        let server = ServerProcess::start_command(serve(query));
        expect_exit(&server.client(&["put", "k", "v"], b""), 0);
        assert_eq!(expect_exit(&server.client(&["get", "k"], b""), 0), "v");
        assert_eq!(is_encrypted(&postgres), Some(encrypted), "query: {query:?}");
        server.stop();
        eventually("the server's connections are closed", || is_encrypted(&postgres).is_none());
    }
    let output =
        run(serve(&format!("sslmode=verify-full&sslrootcert={}", other.file().display())), b"");
    expect_exit(&output, 2);
    assert!(
        text(&output.stderr).contains("is not signed by a trusted CA"),
        "{}",
        text(&output.stderr)
    );

    // If the database only accepts this role without TLS, `sslmode=prefer` falls back to an
    // unencrypted connection.
    let access = postgres.socket_dir().join("data/pg_hba.conf");
    fs::write(&access, "local all all trust\nhostnossl all all 127.0.0.1/32 trust\n")
        .expect("the rules");
    postgres.sql("postgres", "SELECT pg_reload_conf()").expect("a result");
    let url = |mode: &str| {
        format!("postgres://postgres@localhost:{}/postgres?sslmode={mode}", postgres.port())
    };
    eventually("TLS connections are rejected", || {
        migrate(&[("KVSTORE_DATABASE_URL", &url("require"))]).is_err()
    });
    migrate(&[("KVSTORE_DATABASE_URL", &url("prefer"))])
        .expect("an unencrypted connection is accepted");
}

#[test]
fn rediss_uses_tls_or_disables_the_cache() {
    let (trusted, other) = (TestCa::new().expect("a CA"), TestCa::new().expect("a CA"));
    let (dir, port) = (TempDir::new().expect("a directory"), free_port().expect("a port"));
    let (certificate, key) = trusted
        .issue(&["127.0.0.1"])
        .and_then(|issued| issued.write_to(dir.path()))
        .expect("files");
    let (certificate, key) = (certificate.display().to_string(), key.display().to_string());
    let tls = [
        "--tls-port",
        &port.to_string(),
        "--tls-cert-file",
        &certificate,
        "--tls-key-file",
        &key,
        "--tls-auth-clients",
        "no",
    ];
    let _redis = RedisServer::start(&[&tls[..], &["--tls-ca-cert-file", &certificate]].concat())
        .expect("Redis starts");
    let postgres = PostgresServer::shared().expect("PostgreSQL starts");
    let database = postgres.create_database().expect("a database");
    let command = |url: &str, ca: &TestCa| {
        let mut command = kvstore(&["serve", "--storage", "postgres", "--listen", "127.0.0.1:0"]);
        command
            .envs([("KVSTORE_DATABASE_URL", &*database), ("REDIS_URL", url)])
            .env("KVSTORE_REDIS_CA_FILE", ca.file());
        command
    };
    let url = format!("rediss://127.0.0.1:{port}");
    let server = ServerProcess::start_command(command(&url, &trusted));
    server.wait_for("the cache is on");
    expect_exit(&server.client(&["put", "k", "v"], b""), 0);
    eventually("reads are served from the cache", || {
        assert_eq!(expect_exit(&server.client(&["get", "k"], b""), 0), "v");
        server
            .http_get("/metrics")
            .lines()
            .any(|line| line.starts_with("kvstore_cache_hits_total ") && !line.ends_with(" 0"))
    });
    server.stop();

    let server = ServerProcess::start_command(command(&url, &other));
    let message = server.wait_for("the cache is off");
    assert!(
        message.contains("is not signed by a trusted CA")
            && message.contains("KVSTORE_REDIS_CA_FILE"),
        "{message}"
    );
    assert_eq!(
        expect_exit(&server.client(&["get", "k"], b""), 0),
        "v",
        "requests go to the database"
    );
    server.stop();

    for (url, reason) in [
        ("redis://127.0.0.1:1", "does not start with rediss://"),
        ("rediss://127.0.0.1:1/#insecure", "#insecure is not supported"),
    ] {
        let output = run(command(url, &trusted), b"");
        expect_exit(&output, 2);
        let message = text(&output.stderr);
        assert!(message.contains(reason) && message.contains("REDIS_URL"), "{message}");
    }
}
