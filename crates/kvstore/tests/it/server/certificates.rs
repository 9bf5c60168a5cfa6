//! Tests certificates as container platforms and CAs deliver them: rotated without a signal,
//! short-lived, or in unusual encodings. Also tests the container health check over TLS.

use std::{
    fs,
    os::unix::fs::symlink,
    path::Path,
    time::{Duration, UNIX_EPOCH},
};

use kvstore_storage::{Clock, SystemClock};
use kvstore_testkit::TestCa;
use rcgen::{CertificateParams, KeyPair};
use tempfile::TempDir;

use crate::support::running::{ServerProcess, eventually, expect_exit, kvstore, run, text};

fn path_string(path: &Path) -> String {
    path.display().to_string()
}

/// Issues a certificate for a name that the tests never use to reach the server. Writes it and its
/// key to a new directory, and returns both paths.
fn issue(authority: &TestCa, dir: &Path) -> [String; 2] {
    fs::create_dir(dir).expect("a directory");
    let (certificate, key) =
        authority.issue(&["node-1"]).and_then(|issued| issued.write_to(dir)).expect("files");
    [path_string(&certificate), path_string(&key)]
}

fn doctor(dir: &Path, [certificate, key]: &[String; 2]) -> String {
    let command = kvstore(&[
        "doctor",
        "--listen",
        "127.0.0.1:0",
        "--data-dir",
        &path_string(dir),
        "--tls-cert",
        certificate,
        "--tls-key",
        key,
    ]);
    let output = text(&run(command, b"").stdout);
    output
        .lines()
        .find(|line| line.contains(" tls "))
        .expect("a line about the certificate")
        .to_owned()
}

/// Kubernetes updates a secret by swapping a directory symlink and sends no signal, so the server
/// must notice the change on its own.
#[test]
fn replaced_certificate_and_token_are_reloaded_without_a_signal() {
    let (dir, authority) = (TempDir::new().expect("a directory"), TestCa::new().expect("a CA"));
    let [old, new] = ["old", "new"].map(|name| {
        let files = issue(&authority, &dir.path().join(name));
        fs::write(dir.path().join(name).join("token"), name).expect("a file");
        files
    });
    let secret = dir.path().join("secret");
    symlink("old", &secret).expect("a link");
    let [certificate, key] = old.map(|file| file.replace("/old/", "/secret/"));
    let token = path_string(&secret.join("token"));
    let server = ServerProcess::start(
        &dir.path().join("data"),
        &["--tls-cert", &certificate, "--tls-key", &key, "--token-file", &token],
    );
    let accepts_new_credentials = || {
        let mut command = kvstore(&["list", "--token", "new"]);
        command
            .env("KVSTORE_LISTEN", server.url.replace("https://", ""))
            .env("KVSTORE_TLS_CERT", &new[0]);
        run(command, b"").status.success()
    };
    assert!(!accepts_new_credentials());
    symlink("new", dir.path().join("next"))
        .and_then(|()| fs::rename(dir.path().join("next"), &secret))
        .expect("the link is swapped");
    eventually(
        "the new certificate is served and the new token is accepted",
        accepts_new_credentials,
    );
    let log = server.stop();
    assert!(!log.contains("rejected") && !log.contains("refused"), "{log}");
}

/// A container that serves requests must not be reported as unhealthy because of its TLS
/// configuration.
#[test]
fn container_health_check_passes_with_any_tls_setup() {
    let (dir, authority) = (TempDir::new().expect("a directory"), TestCa::new().expect("a CA"));
    let ([certificate, key], [renewed, _]) =
        (issue(&authority, &dir.path().join("a")), issue(&authority, &dir.path().join("b")));
    let server = ServerProcess::start(
        &dir.path().join("data"),
        &["--tls-cert", &certificate, "--tls-key", &key, "--token", "secret"],
    );
    let ca_file = path_string(&authority.file());
    for (environment, is_trusted) in [
        (&[("KVSTORE_TLS_CERT", &*certificate), ("KVSTORE_CA_FILE", &*ca_file)][..], true),
        (&[("KVSTORE_TLS_CERT", &*renewed)], false),
        (&[], false),
    ] {
        let run_client = |subcommand| {
            let mut command = kvstore(&[subcommand, "--token", "secret"]);
            command
                .env("KVSTORE_LISTEN", server.url.replace("https://", ""))
                .envs(environment.iter().copied());
            run(command, b"")
        };
        expect_exit(&run_client("health"), 0);
        assert_eq!(
            run_client("list").status.success(),
            is_trusted,
            "a token must be sent only to a verified server: {environment:?}"
        );
    }
    expect_exit(&run(kvstore(&["health", "--url", &server.url, "--ca-file", &ca_file]), b""), 7);
    server.stop();
}

/// A fixed warning period would flag a one-day certificate from the moment it is issued.
#[test]
fn short_lived_certificate_warns_in_last_fifth_of_its_lifetime() {
    let dir = TempDir::new().expect("a directory");
    let now = UNIX_EPOCH
        + Duration::from_secs(SystemClock::default().wall().whole_seconds().unsigned_abs());
    for (hours_elapsed, hours_left, expects_warning) in
        [(16, 8, false), (20, 4, true), (9_000, 15 * 24, false), (9_000, 13 * 24, true)]
    {
        let mut parameters = CertificateParams::new(["localhost".to_owned()]).expect("a name");
        parameters.not_before = (now - Duration::from_secs(hours_elapsed * 3_600)).into();
        parameters.not_after = (now + Duration::from_secs(hours_left * 3_600)).into();
        let (key, file) =
            (KeyPair::generate().expect("a key"), path_string(&dir.path().join("both.pem")));
        fs::write(
            &file,
            parameters.self_signed(&key).expect("a certificate").pem() + &key.serialize_pem(),
        )
        .expect("a file");
        let output = doctor(dir.path(), &[file.clone(), file]);
        assert_eq!(
            output.starts_with("WARNING"),
            expects_warning,
            "{hours_left} hours left: {output}"
        );
    }
}

#[test]
fn byte_order_mark_is_ignored_and_invalid_pem_files_are_explained() {
    let (dir, authority) = (TempDir::new().expect("a directory"), TestCa::new().expect("a CA"));
    let [certificate, key] = issue(&authority, &dir.path().join("a"));
    let [leaf, ca_certificate, secret] = [&certificate, &path_string(&authority.file()), &key]
        .map(|file| fs::read_to_string(file).expect("PEM"));
    let openssl = |arguments: &[&str]| {
        let mut command = kvstore_testkit::program("openssl");
        command.args(arguments);
        expect_exit(&run(command, b""), 0)
    };
    for (chain, secret, part) in [
        (
            format!("\u{feff}{leaf}\u{feff}{ca_certificate}"),
            format!("\u{feff}{secret}"),
            "matches its key",
        ),
        (format!("{ca_certificate}{leaf}"), secret, "wrong order"),
        (
            leaf.clone(),
            openssl(&["ec", "-aes256", "-passout", "pass:secret", "-in", &key]),
            "is protected by a passphrase",
        ),
        (leaf, openssl(&["ecparam", "-genkey", "-name", "secp521r1"]), "P-256, P-384"),
    ] {
        fs::write(&certificate, chain).and_then(|()| fs::write(&key, secret)).expect("files");
        let output = doctor(dir.path(), &[certificate.clone(), key.clone()]);
        assert!(output.contains(part), "{part:?} is missing from {output}");
    }
}
