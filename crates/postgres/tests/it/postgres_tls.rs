//! Tests TLS connections to PostgreSQL, including channel binding and certificates created as the
//! PostgreSQL manual describes.

use std::fs;

use kvstore_postgres::{PostgresConfig, migrate_postgres};
use kvstore_testkit::{PostgresOptions, PostgresServer, ServerCertificate, TestCa};

use crate::postgres_failures::run;

async fn cluster(certificate: ServerCertificate, settings: &[(&str, &str)]) -> PostgresServer {
    let settings =
        settings.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    let options =
        PostgresOptions { certificate: Some(certificate), settings, ..PostgresOptions::default() };
    tokio::task::spawn_blocking(|| PostgresServer::start(options))
        .await
        .expect("a task")
        .expect("a cluster")
}

/// Connects and runs the migrations.
async fn migrate(url: &str) -> Result<usize, String> {
    let config = PostgresConfig::from_url(url).map_err(|error| error.to_string())?;
    migrate_postgres(config).await.map_err(|error| error.to_string())
}

fn openssl(arguments: &[&str]) {
    let output =
        kvstore_testkit::program("openssl").args(arguments).output().expect("openssl is installed");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// Creates a certificate with the commands from the PostgreSQL manual, which produce an X.509
/// version 1 certificate.
fn version_1_certificate() -> ServerCertificate {
    let dir = tempfile::tempdir().expect("a directory");
    let path = |name: &str| dir.path().join(name).display().to_string();
    let (request, key, certificate) = (path("server.csr"), path("server.key"), path("server.crt"));
    openssl(&[
        "req",
        "-new",
        "-nodes",
        "-text",
        "-out",
        &request,
        "-keyout",
        &key,
        "-subj",
        "/CN=localhost",
    ]);
    openssl(&[
        "x509",
        "-req",
        "-in",
        &request,
        "-days",
        "30",
        "-signkey",
        &key,
        "-out",
        &certificate,
    ]);
    let read = |path: &str| fs::read_to_string(path).expect("a file");
    ServerCertificate { certificate: read(&certificate), key: read(&key) }
}

#[test]
fn url_requiring_channel_binding_connects() {
    run(async {
        let ca = TestCa::new().expect("a test CA");
        let postgres = cluster(ca.issue(&["localhost"]).expect("a certificate"), &[]).await;
        postgres
            .sql("postgres", "CREATE ROLE guarded SUPERUSER LOGIN PASSWORD 'secret'")
            .expect("a role");
        let url = |query: &str| {
            format!("postgres://guarded:secret@localhost:{}/postgres?{query}", postgres.port())
        };
        migrate(&url("sslmode=require&channel_binding=require")).await.expect("a connection");
        let error = migrate(&url("sslmode=disable&channel_binding=require"))
            .await
            .expect_err("channel binding requires TLS");
        assert!(error.contains("channel binding"), "{error}");
    });
}

/// Without an explicit `sslmode`, a version 1 certificate must not cause a silent fallback to plain
/// text.
#[test]
fn non_verifying_modes_accept_a_version_1_certificate() {
    run(async {
        let issued = version_1_certificate();
        for max_tls_version in ["TLSv1.2", "TLSv1.3"] {
            let postgres =
                cluster(issued.clone(), &[("ssl_max_protocol_version", max_tls_version)]).await;
            // No rule allows plain text, so every successful connection uses TLS.
            let rules = "local all all trust\nhostssl all guarded 127.0.0.1/32 scram-sha-256\n\
             hostssl all all 127.0.0.1/32 trust\n";
            fs::write(postgres.socket_dir().join("data/pg_hba.conf"), rules).expect("the rules");
            postgres
                .sql("postgres", "CREATE ROLE guarded SUPERUSER LOGIN PASSWORD 'secret'")
                .expect("a role");
            postgres.sql("postgres", "SELECT pg_reload_conf()").expect("the query succeeds");
            let url = |query: &str| {
                format!("postgres://postgres@localhost:{}/postgres?{query}", postgres.port())
            };
            while migrate(&url("sslmode=disable")).await.is_ok() {
                kvstore_testkit::pause().await;
            }
            for query in ["sslmode=require", "sslmode=prefer", "sslmode=allow", "ssl=true", ""] {
                migrate(&url(query))
                    .await
                    .unwrap_or_else(|error| panic!("{max_tls_version} {query:?}: {error}"));
            }
            let channel_binding_url = url("sslmode=require&channel_binding=require")
                .replace("postgres@", "guarded:secret@");
            migrate(&channel_binding_url)
                .await
                .expect("channel binding works with this certificate");
            let file = tempfile::NamedTempFile::new().expect("a file");
            fs::write(file.path(), &issued.certificate).expect("a file");
            let refused =
                migrate(&url(&format!("sslmode=verify-ca&sslrootcert={}", file.path().display())))
                    .await
                    .expect_err("the certificate is rejected");
            assert!(refused.contains("X.509 version 1"), "{refused}");
        }
    });
}

#[test]
fn certificate_without_subject_alt_names_gets_a_specific_error() {
    run(async {
        let ca = TestCa::new().expect("a test CA");
        let postgres = cluster(ca.issue(&[]).expect("a certificate"), &[]).await;
        let url = format!(
            "postgres://postgres@localhost:{}/postgres?sslrootcert={}",
            postgres.port(),
            ca.file().display()
        );
        let error = migrate(&url).await.expect_err("the certificate is rejected");
        assert!(error.contains("no subjectAltName"), "{error}");
    });
}

/// Uses the command from kvstore's manual. By default, `openssl req -x509` creates a CA
/// certificate, which a server must not present.
#[test]
fn self_signed_certificate_is_accepted_unless_marked_as_ca() {
    run(async {
        let page = include_str!("../../../../docs/operations/postgres.md");
        let recipe = page
            .lines()
            .find(|part| part.starts_with("openssl req -x509 -newkey"))
            .expect("the recipe");
        for (recipe, is_accepted) in [
            (recipe.to_owned(), true),
            (recipe.replace(" -addext basicConstraints=critical,CA:FALSE", ""), false),
        ] {
            let dir = tempfile::tempdir().expect("a directory");
            let path = |name: &str| dir.path().join(name).display().to_string();
            let (key, certificate) = (path("server.key"), path("server.crt"));
            let recipe = recipe
                .replace("server.key", &key)
                .replace("server.crt", &certificate)
                .replace("db.example", "localhost");
            openssl(&recipe.split(' ').skip(1).collect::<Vec<_>>());
            let read = |path: &str| fs::read_to_string(path).expect("a file");
            let postgres = cluster(
                ServerCertificate { certificate: read(&certificate), key: read(&key) },
                &[],
            )
            .await;
            let url = format!(
                "postgres://postgres@localhost:{}/postgres?sslrootcert={certificate}",
                postgres.port()
            );
            let connected = migrate(&url).await;
            if is_accepted {
                connected.expect("the certificate from the documented command is accepted");
            } else {
                let error = connected.expect_err("the certificate is rejected");
                assert!(error.contains("CA:TRUE") && error.contains("CA:FALSE"), "{error}");
            }
        }
    });
}
