//! Tests which certificate chains a reload accepts. curl acts as the verifying client.

use std::fs;

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, KeyUsagePurpose, date_time_ymd,
};
use rustix::process::Signal;
use tempfile::TempDir;

use crate::support::running::{
    ServerProcess, eventually, expect_exit, free_address, kvstore, run, text,
};

type Authority = CertifiedIssuer<'static, KeyPair>;
type Adjustment = fn(&mut CertificateParams);

const VALID: Adjustment = |_| {};
const EXPIRED: Adjustment = |fields| fields.not_after = date_time_ymd(2001, 1, 1);
const FUTURE: Adjustment = |fields| fields.not_before = date_time_ymd(3000, 1, 1);
const CA: Adjustment = |fields| fields.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
const CLIENT: Adjustment =
    |fields| fields.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
const CRL_ONLY: Adjustment = |fields| fields.key_usages = vec![KeyUsagePurpose::CrlSign];

fn issue(fields: CertificateParams, issuer: Option<&Authority>) -> Authority {
    let key = KeyPair::generate().expect("a key");
    match issuer {
        Some(issuer) => CertifiedIssuer::signed_by(fields, key, issuer),
        None => CertifiedIssuer::self_signed(fields, key),
    }
    .expect("a certificate")
}

fn authority(name: &str, issuer: Option<&Authority>, adjust: Adjustment) -> Authority {
    let mut fields = CertificateParams::default();
    fields.distinguished_name.push(DnType::CommonName, name);
    CA(&mut fields);
    adjust(&mut fields);
    issue(fields, issuer)
}

/// Returns a key and its server certificate in PEM format.
fn leaf(issuer: Option<&Authority>, adjust: Adjustment) -> String {
    let names = ["127.0.0.1", "*.kv.test"].map(str::to_owned);
    let mut fields = CertificateParams::new(names).expect("names");
    adjust(&mut fields);
    let issued = issue(fields, issuer);
    issued.key().serialize_pem() + &issued.pem()
}

fn chain(issuer: &Authority, adjust: Adjustment) -> String {
    leaf(Some(issuer), adjust) + &issuer.pem()
}

struct RenewingServer {
    server: ServerProcess,
    dir: TempDir,
}

impl RenewingServer {
    /// Clients trust `root`. The server knows it only if `has_ca_file` is set.
    fn start(pem: &str, root: &str, has_ca_file: bool) -> Self {
        let dir = TempDir::new().expect("a directory");
        let ca_file = if has_ca_file { "ca_file = 'ca'" } else { "" };
        let settings =
            format!("listen = '{}'\ntls_cert = 'pem'\ntls_key = 'pem'\n{ca_file}", free_address());
        for (name, content) in [("pem", pem), ("ca", root), ("settings", &settings)] {
            fs::write(dir.path().join(name), content).expect("a file");
        }
        let mut serve = kvstore(&["serve", "--config", "settings"]);
        serve.current_dir(dir.path());
        Self { server: ServerProcess::start_command(serve), dir }
    }

    fn replace(&self, name: &str, content: &str) {
        let next = self.dir.path().join("next");
        fs::write(&next, content).expect("a file");
        fs::rename(next, self.dir.path().join(name)).expect("the file is replaced");
        self.server.signal(Signal::HUP);
    }

    /// Fails as soon as a verifying client rejects the server.
    #[track_caller]
    fn wait_for(&self, path: &str, part: &str) {
        eventually(part, || {
            let mut curl = kvstore_testkit::program("curl");
            curl.current_dir(self.dir.path()).args(["-sS", "--cacert", "ca"]);
            curl.arg(format!("{}{path}", self.server.url));
            expect_exit(&run(curl, b""), 0).contains(part)
        });
    }

    #[track_caller]
    fn wait_for_health(&self, part: &str) {
        self.wait_for("/kv-store/v1/health/", part);
    }

    fn output(&self, subcommand: &str) -> String {
        let mut command = kvstore(&[subcommand]);
        command.current_dir(self.dir.path()).env("KVSTORE_CONFIG", "settings");
        text(&run(command, b"").stdout)
    }
}

#[test]
fn renewal_that_clients_would_reject_keeps_the_previous_certificate() {
    let root = authority("root", None, VALID);
    let intermediate = |name, adjust| authority(name, Some(&root), adjust);
    let good = intermediate("good", VALID);
    // Consecutive cases have different reasons, so that none can pass on the previous result.
    let cases = [
        (chain(&intermediate("old", EXPIRED), VALID), "CA certificate that has expired"),
        (chain(&intermediate("early", FUTURE), VALID), "CA certificate that is not valid yet"),
        (chain(&good, EXPIRED), "pem has expired"),
        (chain(&good, FUTURE), "pem is not valid yet"),
        (leaf(Some(&good), VALID), "unknown issuer CN=good"),
        (leaf(Some(&intermediate("new", VALID)), VALID) + &good.pem(), "unknown issuer CN=new"),
        (leaf(Some(&good), VALID) + &intermediate("good", VALID).pem(), "has a signature"),
        (chain(&intermediate("host", |ca| ca.is_ca = IsCa::NoCa), VALID), "EndEntityUsedAsCa"),
        (chain(&good, CLIENT), "lacks serverAuth"),
        (chain(&good, CRL_ONLY), "lacks digitalSignature"),
        (chain(&intermediate("lists", CRL_ONLY), VALID), "lacks keyCertSign"),
        (chain(&good, CA), "CA:TRUE"),
        (leaf(None, VALID), "unknown issuer CN=rcgen"),
        (chain(&good, |leaf| drop(leaf.subject_alt_names.remove(0))), "valid for 127.0.0.1"),
        (chain(&good, |leaf| leaf.subject_alt_names.truncate(1)), "valid for *.kv.test"),
    ];
    for has_ca_file in [true, false] {
        let node = RenewingServer::start(&chain(&good, VALID), &root.pem(), has_ca_file);
        for (pem, reason) in &cases {
            node.replace("pem", pem);
            node.wait_for_health(reason);
        }
        assert!(node.output("doctor").contains("a degraded kvstore is running"));
        // The expiry follows the intermediate certificate, but not those that no client needs.
        let next = intermediate("next", |ca| ca.not_after = date_time_ymd(2100, 1, 1));
        let unused = intermediate("unused", |ca| ca.not_after = date_time_ymd(2090, 1, 1));
        node.replace(
            "pem",
            &(chain(&next, VALID) + &intermediate("next", EXPIRED).pem() + &unused.pem()),
        );
        node.wait_for("/metrics", "expiry_timestamp_seconds 4102444800");
        node.wait_for_health(r#"{"status":"healthy""#);
    }
}

#[test]
fn new_ca_is_accepted_once_the_ca_file_contains_it() {
    let [old, new] = ["old", "new"].map(|name| authority(name, None, VALID));
    let node = RenewingServer::start(&leaf(Some(&old), VALID), &old.pem(), true);
    node.replace("pem", &chain(&new, VALID));
    node.wait_for_health("unknown issuer CN=new");
    node.replace("ca", &(old.pem() + &new.pem()));
    node.wait_for_health(r#"{"status":"healthy""#);
}

#[test]
fn self_signed_and_private_certificates_are_renewed_without_a_ca_file() {
    let [old, new] = ["old", "new"].map(|name| authority(name, None, VALID));
    for (first, second) in [
        (leaf(None, CA), leaf(None, CA)),
        (leaf(Some(&old), VALID), leaf(Some(&new), VALID)),
        (chain(&old, VALID), leaf(Some(&old), VALID)),
        (chain(&old, CA), chain(&old, CA)),
    ] {
        let node = RenewingServer::start(&first, "", false);
        node.replace("pem", &second);
        node.server.wait_for("reloaded the TLS certificate");
    }
}

#[test]
fn server_starts_with_a_faulty_chain_and_reports_it() {
    let root = authority("root", None, EXPIRED);
    let node = RenewingServer::start(&leaf(Some(&root), VALID), &root.pem(), true);
    let reason = "CA certificate that has expired";
    eventually("health names the fault", || node.output("health").contains(reason));
    let doctor = node.output("doctor");
    assert!(
        doctor.lines().any(|line| line.starts_with("PROBLEM") && line.contains(reason)),
        "{doctor}"
    );
}
