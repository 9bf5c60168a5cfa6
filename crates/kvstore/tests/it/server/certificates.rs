//! Certificates as containers and authorities bring them: replaced without a signal, short-lived, in other spellings, and the health check.

use std::{
    fs,
    os::unix::fs::symlink,
    path::Path,
    process::Command,
    time::{Duration, UNIX_EPOCH},
};

use kvstore_storage::{Clock, SystemClock};
use kvstore_testkit::Authority;
use rcgen::{CertificateParams, KeyPair};
use tempfile::TempDir;

use crate::support::running::{Server, eventually, expect_exit, kvstore, run, text};

fn shown(path: &Path) -> String {
    path.display().to_string()
}

/// A certificate for another name than any that the server is reached by, and its key, in a new folder.
fn issue(authority: &Authority, folder: &Path) -> [String; 2] {
    fs::create_dir(folder).expect("a folder");
    let (certificate, key) =
        authority.issue(&["node-1"]).and_then(|issued| issued.write_to(folder)).expect("files");
    [shown(&certificate), shown(&key)]
}

fn doctor(dir: &Path, [certificate, key]: &[String; 2]) -> String {
    let command = kvstore(&[
        "doctor",
        "--listen",
        "127.0.0.1:0",
        "--data-dir",
        &shown(dir),
        "--tls-cert",
        certificate,
        "--tls-key",
        key,
    ]);
    let said = text(&run(command, b"").stdout);
    said.lines().find(|line| line.contains(" tls ")).expect("a line on the certificate").to_owned()
}

/// Kubernetes swaps a link to a folder, and sends no signal: the old certificate was served to its end.
#[test]
fn a_certificate_and_a_token_that_are_replaced_without_a_signal_are_taken() {
    let (dir, authority) =
        (TempDir::new().expect("a folder"), Authority::new().expect("an authority"));
    let [old, new] = ["old", "new"].map(|name| {
        let files = issue(&authority, &dir.path().join(name));
        fs::write(dir.path().join(name).join("token"), name).expect("a file");
        files
    });
    let secret = dir.path().join("secret");
    symlink("old", &secret).expect("a link");
    let [certificate, key] = old.map(|file| file.replace("/old/", "/secret/"));
    let token = shown(&secret.join("token"));
    let server = Server::start(
        &dir.path().join("data"),
        &["--tls-cert", &certificate, "--tls-key", &key, "--token-file", &token],
    );
    let knows_new = || {
        let mut command = kvstore(&["list", "--token", "new"]);
        command
            .env("KVSTORE_LISTEN", server.url.replace("https://", ""))
            .env("KVSTORE_TLS_CERT", &new[0]);
        run(command, b"").status.success()
    };
    assert!(!knows_new());
    symlink("new", dir.path().join("next"))
        .and_then(|()| fs::rename(dir.path().join("next"), &secret))
        .expect("the link is swapped");
    eventually("the new certificate is served, and the new token is taken", knows_new);
    assert!(!server.stop().contains("refused"));
}

/// Such containers were unhealthy though they served.
#[test]
fn the_health_check_of_a_container_passes_however_tls_was_set_up() {
    let (dir, authority) =
        (TempDir::new().expect("a folder"), Authority::new().expect("an authority"));
    let ([certificate, key], [renewed, _]) =
        (issue(&authority, &dir.path().join("a")), issue(&authority, &dir.path().join("b")));
    let server = Server::start(
        &dir.path().join("data"),
        &["--tls-cert", &certificate, "--tls-key", &key, "--token", "secret"],
    );
    let ca_file = shown(&authority.file());
    for (environment, is_known) in [
        (&[("KVSTORE_TLS_CERT", &*certificate), ("KVSTORE_CA_FILE", &*ca_file)][..], true),
        (&[("KVSTORE_TLS_CERT", &*renewed)], false),
        (&[], false),
    ] {
        let beside = |verb| {
            let mut command = kvstore(&[verb, "--token", "secret"]);
            command
                .env("KVSTORE_LISTEN", server.url.replace("https://", ""))
                .envs(environment.iter().copied());
            run(command, b"")
        };
        expect_exit(&beside("health"), 0);
        assert_eq!(
            beside("list").status.success(),
            is_known,
            "a token goes to a known server alone: {environment:?}"
        );
    }
    expect_exit(&run(kvstore(&["health", "--url", &server.url, "--ca-file", &ca_file]), b""), 7);
    server.stop();
}

/// One that lives for a day was warned of from its first minute on.
#[test]
fn a_short_lived_certificate_is_warned_of_in_the_last_fifth_of_its_life() {
    let dir = TempDir::new().expect("a folder");
    let now = UNIX_EPOCH
        + Duration::from_secs(SystemClock::default().wall().whole_seconds().unsigned_abs());
    for (hours_gone, hours_left, is_warned) in
        [(16, 8, false), (20, 4, true), (9_000, 15 * 24, false), (9_000, 13 * 24, true)]
    {
        let mut parameters = CertificateParams::new(["localhost".to_owned()]).expect("a name");
        parameters.not_before = (now - Duration::from_secs(hours_gone * 3_600)).into();
        parameters.not_after = (now + Duration::from_secs(hours_left * 3_600)).into();
        let (key, file) =
            (KeyPair::generate().expect("a key"), shown(&dir.path().join("both.pem")));
        fs::write(
            &file,
            parameters.self_signed(&key).expect("a certificate").pem() + &key.serialize_pem(),
        )
        .expect("a file");
        let said = doctor(dir.path(), &[file.clone(), file]);
        assert_eq!(said.starts_with("WARNING"), is_warned, "{hours_left} hours left: {said}");
    }
}

#[test]
fn a_mark_is_passed_over_and_other_faults_of_the_files_are_named() {
    let (dir, authority) =
        (TempDir::new().expect("a folder"), Authority::new().expect("an authority"));
    let [certificate, key] = issue(&authority, &dir.path().join("a"));
    let [own, of_authority, secret] = [&certificate, &shown(&authority.file()), &key]
        .map(|file| fs::read_to_string(file).expect("PEM"));
    let openssl = |arguments: &[&str]| {
        let mut command = Command::new("openssl");
        command.args(arguments);
        expect_exit(&run(command, b""), 0)
    };
    for (chain, secret, part) in [
        (
            format!("\u{feff}{own}\u{feff}{of_authority}"),
            format!("\u{feff}{secret}"),
            "fits its key",
        ),
        (format!("{of_authority}{own}"), secret, "wrong order"),
        (
            own.clone(),
            openssl(&["ec", "-aes256", "-passout", "pass:secret", "-in", &key]),
            "has a passphrase",
        ),
        (own, openssl(&["ecparam", "-genkey", "-name", "secp521r1"]), "P-256, P-384"),
    ] {
        fs::write(&certificate, chain).and_then(|()| fs::write(&key, secret)).expect("files");
        let said = doctor(dir.path(), &[certificate.clone(), key.clone()]);
        assert!(said.contains(part), "{part:?} is missing in {said}");
    }
}
