//! Tests the server's HTTPS support with curl, openssl and the command-line client: certificates,
//! certificate renewal, handshakes, and a cluster over TLS.

use std::{
    fs,
    io::{Read, Write},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Output,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
    thread,
    time::{Duration, UNIX_EPOCH},
};

use kvstore_storage::{Clock, SystemClock};
use kvstore_testkit::{TestCa, free_port};
use rcgen::{CertificateParams, KeyPair, date_time_ymd};
use rustix::process::Signal;
use tempfile::TempDir;

use crate::support::running::{
    DEADLINE, ServerProcess, eventually, expect_exit, kvstore, run, text,
};

/// A test CA and a server certificate that it has issued.
struct TlsFixture {
    dir: TempDir,
    authority: TestCa,
    certificate: PathBuf,
    key: PathBuf,
}

impl TlsFixture {
    fn new() -> Self {
        let (dir, authority) = (TempDir::new().expect("a directory"), TestCa::new().expect("a CA"));
        let (certificate, key) = issue(&authority, dir.path());
        Self { dir, authority, certificate, key }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn serve(&self, arguments: &[&str]) -> ServerProcess {
        let (certificate, key) =
            (self.certificate.display().to_string(), self.key.display().to_string());
        let environment = [("KVSTORE_TLS_CERT", &*certificate), ("KVSTORE_TLS_KEY", &*key)];
        ServerProcess::start_with(&self.path("data"), arguments, &environment)
    }

    /// Runs curl with the test CA as its trusted certificate.
    fn curl(&self, arguments: &[&str]) -> Output {
        let mut command = kvstore_testkit::program("curl");
        command
            .args(["-sS", "--max-time", "60", "--cacert"])
            .arg(self.authority.file())
            .args(arguments);
        run(command, b"")
    }
}

fn issue(authority: &TestCa, dir: &Path) -> (PathBuf, PathBuf) {
    authority
        .issue(&["localhost", "127.0.0.1"])
        .and_then(|issued| issued.write_to(dir))
        .expect("files")
}

/// Connects to the server with `openssl s_client` and returns its output.
fn s_client(server: &ServerProcess, arguments: &[&str]) -> String {
    let mut command = kvstore_testkit::program("openssl");
    command
        .args(["s_client", "-ign_eof", "-connect", server.url.trim_start_matches("https://")])
        .args(arguments);
    // Send a request, because the TLS 1.3 session tickets arrive together with the response.
    text(
        &run(command, b"GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
            .stdout,
    )
}

fn metric(page: &str, name: &str) -> f64 {
    let line = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.and_then(|value| value.parse().ok()).unwrap_or(f64::NAN)
}

#[test]
fn curl_openssl_and_the_cli_connect_over_https() {
    let fixture = TlsFixture::new();
    let server = fixture.serve(&[]);
    assert!(server.url.starts_with("https://127.0.0.1:"), "{}", server.url);
    let url = format!("{}/kv-store/v1/kv/k/", server.url);
    let put = fixture.curl(&[
        "-X",
        "PUT",
        &url,
        "-H",
        "Content-Type: application/json",
        "-d",
        r#"{"value": "in secret"}"#,
    ]);
    assert!(expect_exit(&put, 0).contains(r#""version":1"#));
    // Send three requests on one connection. The server's HTTP fast path does not support the
    // second request and passes it to hyper, so both code paths run over TLS.
    let raw = format!("{url}?raw=true");
    let page = expect_exit(&fixture.curl(&["-w", "%{num_connects};", &url, &raw, &url]), 0);
    assert_eq!(page.matches("in secret").count(), 3, "{page}");
    assert_eq!(page.matches("0;").count(), 2, "all requests must use one connection: {page}");
    let large = fixture.path("large");
    fs::write(&large, vec![b'x'; 3 << 20]).expect("a file");
    let upload = format!("@{}", large.display());
    expect_exit(
        &fixture.curl(&[
            "-f",
            "-X",
            "PUT",
            &raw,
            "-H",
            "Content-Type: text/plain",
            "--data-binary",
            &upload,
        ]),
        0,
    );
    assert_eq!(fixture.curl(&[&raw]).stdout.len(), 3 << 20);

    let mut command = kvstore(&["get", "k", "--url", &server.url]);
    command.env("KVSTORE_CA_FILE", fixture.authority.file());
    assert_eq!(expect_exit(&run(command, b""), 0).len(), 3 << 20);
    let untrusting = run(kvstore(&["get", "k", "--url", &server.url]), b"");
    expect_exit(&untrusting, 7);
    assert!(text(&untrusting.stderr).contains("--ca-file"), "{}", text(&untrusting.stderr));

    // Inside a container, the health check trusts the server because the server presents the
    // certificate in `KVSTORE_TLS_CERT`.
    let mut health_check = kvstore(&["health"]);
    health_check
        .env("KVSTORE_LISTEN", server.url.trim_start_matches("https://"))
        .env("KVSTORE_TLS_CERT", &fixture.certificate);
    expect_exit(&run(health_check, b""), 0);

    let metrics = expect_exit(&fixture.curl(&[&format!("{}/metrics", server.url)]), 0);
    assert!(
        metric(&metrics, "kvstore_tls_certificate_expiry_timestamp_seconds") > 1e9,
        "{metrics}"
    );
    assert!(
        metric(&metrics, "kvstore_tls_handshakes_failed_total") >= 1.0,
        "the untrusting client must count as a failed handshake: {metrics}"
    );

    for version in ["-tls1_2", "-tls1_3"] {
        let session = fixture.path(version).display().to_string();
        assert!(
            s_client(&server, &[version, "-sess_out", &session]).contains("New, TLSv1"),
            "{version}"
        );
        assert!(
            s_client(&server, &[version, "-sess_in", &session]).contains("Reused, TLSv1"),
            "{version}"
        );
    }
    server.stop();
}

#[test]
fn plain_http_request_gets_a_hint_to_use_https() {
    let fixture = TlsFixture::new();
    let server = fixture.serve(&[]);
    let response = fixture
        .curl(&["-i", &format!("{}/kv-store/v1/kv/k/", server.url.replace("https", "http"))]);
    let response = expect_exit(&response, 0);
    assert!(response.starts_with("HTTP/1.1 400 ") && response.contains("https://"), "{response}");
    let rejected = run(kvstore(&["get", "k", "--url", &server.url.replace("https", "http")]), b"");
    expect_exit(&rejected, 2);
    assert!(
        text(&rejected.stderr).contains("Begin the URL with https://"),
        "{}",
        text(&rejected.stderr)
    );
    server.stop();
}

/// Clients that stall during the handshake must not occupy all connection slots.
#[test]
fn stalled_handshake_is_evicted_at_the_connection_limit() {
    let fixture = TlsFixture::new();
    let server = fixture.serve(&["--max-connections", "2"]);
    let address = server.url.trim_start_matches("https://");
    let mut silent: Vec<_> = (0..4)
        .map(|_| std::net::TcpStream::connect(address).expect("the server is listening"))
        .collect();
    for stream in &mut silent {
        // Send only the start of a TLS record.
        stream.write_all(&[0x16, 3, 1, 2, 0, 1]).expect("the bytes are sent");
        stream.set_read_timeout(Some(DEADLINE)).expect("the timeout is set");
    }
    expect_exit(&fixture.curl(&["-f", &format!("{}/kv-store/v1/kv/", server.url)]), 0);
    for stream in &mut silent[..2] {
        // The connection is reset if the server closes it before it has read the bytes.
        let read = stream.read(&mut [0]).map_err(|error| error.kind());
        assert!(
            matches!(read, Ok(0) | Err(std::io::ErrorKind::ConnectionReset)),
            "the oldest stalled connections must be closed: {read:?}"
        );
    }
    server.stop();
}

#[test]
fn certificate_reloads_under_load_and_an_invalid_one_is_rejected() {
    let fixture = TlsFixture::new();
    let server = fixture.serve(&[]);
    let (serving, served) = (AtomicBool::new(true), AtomicUsize::new(0));
    let show_certificates = || s_client(&server, &["-showcerts"]);
    let url = format!("{}/kv-store/v1/kv/", server.url);
    thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                while serving.load(Ordering::Relaxed) {
                    expect_exit(&fixture.curl(&["-f", &url]), 0);
                    served.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        let wait_for_requests = |description: &str| {
            let before = served.load(Ordering::Relaxed);
            eventually(description, || served.load(Ordering::Relaxed) > before + 4);
        };
        wait_for_requests("requests succeed");
        let certificate =
            |text: &str| text.split("-----").nth(2).map(str::to_owned).expect("a certificate");
        let first = certificate(&show_certificates());
        issue(&fixture.authority, fixture.dir.path());
        server.signal(Signal::HUP);
        server.wait_for("reloaded the TLS certificate");
        let second = certificate(&show_certificates());
        assert_ne!(first, second, "new connections must get the new certificate");
        wait_for_requests("requests continue to succeed");
        fs::write(&fixture.certificate, "not a certificate").expect("a file");
        server.signal(Signal::HUP);
        let output = server.wait_for("continuing to use the previous one");
        assert!(output.contains("contains no certificate"), "{output}");
        assert_eq!(certificate(&show_certificates()), second);
        wait_for_requests("requests continue to succeed with the previous certificate");
        serving.store(false, Ordering::Relaxed);
    });
    server.stop();
}

#[test]
fn unusable_tls_files_are_reported_with_a_hint() {
    let fixture = TlsFixture::new();
    let other = fixture.path("other");
    fs::create_dir(&other).expect("a directory");
    let (_, other_key) = issue(&fixture.authority, &other);
    let encrypted_key = fixture.path("sealed.pem");
    let mut command = kvstore_testkit::program("openssl");
    command
        .args(["pkey", "-aes256", "-passout", "pass:secret", "-out"])
        .arg(&encrypted_key)
        .arg("-in")
        .arg(&fixture.key);
    expect_exit(&run(command, b""), 0);
    let [certificate, key, other_key, encrypted_key, data] =
        [&fixture.certificate, &fixture.key, &other_key, &encrypted_key, &fixture.path("data")]
            .map(|path| path.display().to_string());
    for (arguments, reason) in [
        (&["--tls-cert", &*certificate][..], "specify the key file with --tls-key"),
        (&["--tls-key", &key], "specify the certificate file with --tls-cert"),
        (&["--tls-cert", &certificate, "--tls-key", &other_key], "does not match the certificate"),
        (
            &["--tls-cert", &certificate, "--tls-key", &encrypted_key],
            "is protected by a passphrase",
        ),
        (&["--tls-cert", &certificate, "--tls-key", &certificate], "contains no key"),
        (&["--tls-cert", &key, "--tls-key", &key], "contains no certificate"),
        (
            &["--tls-cert", "/nowhere.pem", "--tls-key", &key],
            "cannot read the certificate /nowhere.pem",
        ),
        (
            &["--tls-cert", &certificate, "--tls-key", "/nowhere.pem"],
            "cannot read the key /nowhere.pem",
        ),
        (&["--tls-cert", &certificate, "--tls-key", &key, "--tls-self-signed"], "omit one of them"),
    ] {
        let rejected = run(
            kvstore(
                &[&["serve", "--listen", "127.0.0.1:0", "--data-dir", &data], arguments].concat(),
            ),
            b"",
        );
        expect_exit(&rejected, 2);
        let output = text(&rejected.stderr);
        assert!(
            output.contains(reason) && output.lines().count() == 1,
            "{arguments:?} printed: {output}"
        );
    }
}

#[test]
fn expiring_or_expired_certificate_is_reported() {
    let fixture = TlsFixture::new();
    let write = |parameters: &CertificateParams| {
        let key = KeyPair::generate().expect("a key");
        fs::write(&fixture.certificate, parameters.self_signed(&key).expect("a certificate").pem())
            .expect("a file");
        fs::write(&fixture.key, key.serialize_pem()).expect("a file");
    };
    let mut parameters = CertificateParams::new(["localhost".to_owned()]).expect("a name");
    let now = Duration::from_secs(SystemClock::default().wall().whole_seconds().unsigned_abs());
    parameters.not_after = (UNIX_EPOCH + now + Duration::from_secs(3 * 86_400)).into();
    write(&parameters);
    for (warning, level) in [
        ("the TLS certificate expires soon", "WARNING"),
        ("the TLS certificate has expired", "PROBLEM"),
    ] {
        let server = fixture.serve(&[]);
        server.wait_for(warning);
        server.stop();
        let mut doctor = kvstore(&["doctor", "--listen", "127.0.0.1:0", "--data-dir"]);
        doctor
            .arg(fixture.path("data"))
            .arg("--tls-cert")
            .arg(&fixture.certificate)
            .arg("--tls-key")
            .arg(&fixture.key);
        let output = text(&run(doctor, b"").stdout);
        assert!(
            output.lines().any(|line| line.starts_with(level) && line.contains(" tls ")),
            "{output}"
        );
        parameters.not_after = date_time_ymd(2001, 1, 1);
        write(&parameters);
    }
}

#[test]
fn self_signed_certificate_is_generated_once_and_works_as_ca_file() {
    let dir = TempDir::new().expect("a directory");
    let data = dir.path().join("data");
    let mut first_certificate = None;
    for _ in 0..2 {
        let server = ServerProcess::start(&data, &["--tls-self-signed"]);
        let file = data.join("tls/cert.pem");
        let output = server.log();
        assert!(output.contains(&format!("--ca-file '{}'", file.display())), "{output}");
        for url in [&server.url, &server.url.replace("127.0.0.1", "localhost")] {
            let client = |arguments: &[&str]| {
                let mut command = kvstore(&[arguments, &["--url", url]].concat());
                command.arg("--ca-file").arg(&file);
                expect_exit(&run(command, b""), 0)
            };
            client(&["put", "k", "v"]);
            assert_eq!(client(&["get", "k"]), "v");
            let mut curl = kvstore_testkit::program("curl");
            curl.args(["-sSf", "--cacert"]).arg(&file).arg(format!("{url}/kv-store/v1/kv/k/"));
            expect_exit(&run(curl, b""), 0);
        }
        let mode = |path: &Path| fs::metadata(path).expect("a file").permissions().mode() & 0o777;
        assert_eq!((mode(&data.join("tls")), mode(&data.join("tls/key.pem"))), (0o700, 0o600));
        let content = fs::read_to_string(&file).expect("a certificate");
        assert_eq!(
            *first_certificate.get_or_insert_with(|| content.clone()),
            content,
            "the certificate must be reused after a restart"
        );
        server.stop();
    }
}

/// Starts the cluster node at `own_url`, with or without a certificate. `nodes` contains the URLs
/// of all members.
fn start_node(
    fixture: &TlsFixture,
    nodes: &[String],
    own_url: &str,
    has_certificate: bool,
) -> ServerProcess {
    let (_, address) = own_url.split_once("://").expect("a URL");
    let mut command = kvstore(&["serve", "--listen", address, "--data-dir"]);
    command
        .arg(fixture.path(&address.replace(':', "-")))
        .env("REPLICA_NODES", nodes.join(","))
        .env("KVSTORE_CA_FILE", fixture.authority.file());
    if has_certificate {
        command.env("KVSTORE_TLS_CERT", &fixture.certificate).env("KVSTORE_TLS_KEY", &fixture.key);
    }
    ServerProcess::start_command(command)
}

fn three_node_urls(scheme: &str) -> Vec<String> {
    (0..3).map(|_| format!("{scheme}://127.0.0.1:{}", free_port().expect("a port"))).collect()
}

/// Runs a client command against a node.
fn run_client(fixture: &TlsFixture, server: &ServerProcess, arguments: &[&str]) -> Output {
    let mut command = kvstore(arguments);
    command.env("KVSTORE_URL", &server.url).env("KVSTORE_CA_FILE", fixture.authority.file());
    run(command, b"")
}

#[test]
fn tls_cluster_elects_a_leader_and_accepts_writes_at_a_follower() {
    let fixture = TlsFixture::new();
    let nodes = three_node_urls("https");
    let servers: Vec<_> =
        nodes.iter().map(|own_url| start_node(&fixture, &nodes, own_url, true)).collect();
    let is_leader = |server: &ServerProcess| {
        let url = format!("{}/kv-store/v1/health/leader/", server.url);
        fixture.curl(&["-f", "-o", "/dev/null", &url]).status.success()
    };
    eventually("there is a leader", || servers.iter().any(is_leader));
    let (leaders, followers): (Vec<_>, Vec<_>) = servers.into_iter().partition(is_leader);
    let [one, two] = &followers[..] else {
        panic!("expected two followers, found {}", followers.len())
    };
    eventually("a follower accepts a write", || {
        run_client(&fixture, one, &["put", "k", "v"]).status.success()
    });
    assert_eq!(expect_exit(&run_client(&fixture, two, &["get", "k"]), 0), "v");
    leaders.into_iter().for_each(|leader| drop(leader.stop()));
    eventually("the remaining nodes elect a new leader", || {
        run_client(&fixture, two, &["put", "k", "w"]).status.success()
    });
    assert_eq!(expect_exit(&run_client(&fixture, one, &["get", "k"]), 0), "w");
}

/// Cluster members keep the URLs that the cluster was created with, even after they switch to TLS.
#[test]
fn cluster_can_enable_tls_one_node_at_a_time() {
    let fixture = TlsFixture::new();
    let nodes = three_node_urls("http");
    let mut servers: Vec<_> =
        nodes.iter().map(|own_url| start_node(&fixture, &nodes, own_url, false)).collect();
    for (index, own_url) in nodes.iter().enumerate() {
        let accepts_writes = |server: &ServerProcess| {
            run_client(&fixture, server, &["put", "k", own_url]).status.success()
        };
        eventually("every node accepts writes", || servers.iter().all(accepts_writes));
        servers.remove(index).stop();
        servers.insert(index, start_node(&fixture, &nodes, own_url, true));
        eventually("the restarted node accepts writes", || {
            servers.get(index).is_some_and(accepts_writes)
        });
    }
    assert!(servers.iter().all(|server| server.url.starts_with("https://")));
}
