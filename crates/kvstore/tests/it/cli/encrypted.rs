//! Tests the command-line client over HTTPS, through a reverse proxy with a path prefix, and
//! against a Redis server that uses TLS.

use std::{
    io::{self, BufRead, BufReader, Write},
    net::{Shutdown, TcpListener, TcpStream},
    path::Path,
    sync::mpsc::{self, Receiver},
    thread,
};

use kvstore_testkit::{Nginx, RedisServer, ServerCertificate, TestCa, free_port};
use tempfile::TempDir;

use crate::support::running::{ServerProcess, expect_exit, kvstore, run, text};

/// Creates a certificate for `name` with `openssl req -x509`. Such a certificate is self-signed, is
/// marked as a CA, and has no subject alternative names.
fn self_signed(dir: &Path, name: &str) -> ServerCertificate {
    let mut command = kvstore_testkit::program("openssl");
    command.args([
        "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-keyout", "key.pem", "-out", "cert.pem",
        "-days", "30", "-subj",
    ]);
    command.arg(format!("/CN={name}")).current_dir(dir);
    expect_exit(&run(command, b""), 0);
    let read = |name: &str| std::fs::read_to_string(dir.join(name)).expect("a file");
    ServerCertificate { certificate: read("cert.pem"), key: read("key.pem") }
}

/// curl accepts a self-signed server certificate that is marked as a CA, so kvstore must not reject
/// it with `CaUsedAsEndEntity`.
#[test]
fn self_signed_certificate_is_trusted_through_ca_file() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    let proxy = Nginx::start(&server.url, &self_signed(dir.path(), "localhost")).expect("nginx");
    let (file, url) = (dir.path().join("cert.pem").display().to_string(), proxy.url());
    let client = |url: &str, arguments: &[&str]| {
        run(kvstore(&[arguments, &["--url", url, "--ca-file", &file]].concat()), b"")
    };
    expect_exit(&client(&url, &["put", "k", "v"]), 0);
    let rejected = client(&url.replace("localhost", "127.0.0.1"), &["get", "k"]);
    expect_exit(&rejected, 7);
    assert!(
        text(&rejected.stderr).contains("does not match the host name"),
        "{}",
        text(&rejected.stderr)
    );
    // A different certificate with the same name is not trusted.
    self_signed(dir.path(), "localhost");
    expect_exit(&client(&url, &["get", "k"]), 7);
    server.stop();
}

/// `--ca-file` must apply to `rediss://` URLs as well as to `https://` URLs.
#[test]
fn ca_file_applies_to_redis_connections() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    let (authority, port) = (TestCa::new().expect("a CA"), free_port().expect("a port"));
    let issued = dir.path().join("issued");
    std::fs::create_dir(&issued).expect("a directory");
    authority
        .issue(&["127.0.0.1"])
        .and_then(|certificate| certificate.write_to(&issued))
        .expect("files");
    self_signed(dir.path(), "127.0.0.1");
    for (certificate, key, trusted) in [
        (dir.path().join("cert.pem"), dir.path().join("key.pem"), dir.path().join("cert.pem")),
        (issued.join("server.crt"), issued.join("server.key"), authority.file()),
    ] {
        let [certificate, key, trusted] =
            [certificate, key, trusted].map(|path| path.display().to_string());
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
        let _redis =
            RedisServer::start(&[&tls[..], &["--tls-ca-cert-file", &certificate]].concat())
                .expect("Redis starts");
        let url = format!("rediss://127.0.0.1:{port}");
        let rejected = server.client(&["import", "--from-redis", &url], b"");
        expect_exit(&rejected, 2);
        assert!(text(&rejected.stderr).contains("--ca-file"), "{}", text(&rejected.stderr));
        let output = server.client(&["import", "--from-redis", &url, "--ca-file", &trusted], b"");
        assert_eq!(expect_exit(&output, 0), "0 entries stored\n");
    }
    server.stop();
}

/// Starts an HTTP CONNECT proxy that tunnels to the requested loopback port. Returns its address
/// and a channel that receives the headers of each request.
fn start_connect_proxy() -> (String, Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("an address").to_string();
    let (request_sender, requests) = mpsc::channel();
    thread::spawn(move || {
        for client in listener.incoming().map_while(Result::ok) {
            let request_sender = request_sender.clone();
            thread::spawn(move || tunnel(client, &request_sender));
        }
    });
    (address, requests)
}

fn tunnel(mut client: TcpStream, request_sender: &mpsc::Sender<String>) -> io::Result<()> {
    let mut reader = BufReader::new(client.try_clone()?);
    let mut headers = String::new();
    while !headers.ends_with("\r\n\r\n") && reader.read_line(&mut headers)? > 0 {}
    let target = headers.split(' ').nth(1).unwrap_or_default().to_owned();
    // The test may already have finished.
    let _ = request_sender.send(headers);
    let server = TcpStream::connect(target.replace("kv.test", "localhost"))?;
    client.write_all(b"HTTP/1.1 200 Connected\r\n\r\n")?;
    let (mut to_server, mut from_server) = (server.try_clone()?, server);
    let responses = thread::spawn(move || {
        io::copy(&mut from_server, &mut client).and_then(|_| client.shutdown(Shutdown::Both))
    });
    io::copy(&mut reader, &mut to_server)?;
    to_server.shutdown(Shutdown::Write)?;
    responses.join().unwrap_or(Ok(()))
}

/// The client must be able to reach an `https://` server from a network that requires a proxy.
#[test]
fn proxy_environment_variables_work_as_in_curl() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(
        &dir.path().join("data"),
        &["--allowed-hosts", "kv.test,localhost,127.0.0.1"],
    );
    let authority = TestCa::new().expect("a CA");
    let nginx = Nginx::start(
        &server.url,
        &authority.issue(&["localhost", "kv.test"]).expect("a certificate"),
    )
    .expect("nginx");
    let (proxy, requests) = start_connect_proxy();
    let put = |url: &str, environment: &[(&str, &str)]| {
        let mut command = kvstore(&["put", "k", "v", "--token", "secret", "--url", url]);
        command.env("KVSTORE_CA_FILE", authority.file()).envs(environment.iter().copied());
        run(command, b"")
    };
    let (url, with_scheme) =
        (nginx.url().replace("localhost", "kv.test"), format!("http://ann:pass@{proxy}"));
    for environment in [
        [("HTTPS_PROXY", &*proxy), ("NO_PROXY", "other")],
        [("https_proxy", &*with_scheme), ("HTTPS_PROXY", "wrong:1")],
    ] {
        expect_exit(&put(&url, &environment), 0);
        let headers = requests.try_recv().expect("the proxy received a request").to_lowercase();
        assert!(
            headers.starts_with("connect kv.test:") && !headers.contains("secret"),
            "{headers}"
        );
        assert_eq!(
            headers.contains("proxy-authorization: basic "),
            environment[0].1.contains("pass"),
            "{headers}"
        );
    }
    for url in [&nginx.url(), &server.url] {
        expect_exit(&put(url, &[("HTTPS_PROXY", &*proxy)]), 0);
        assert!(requests.try_recv().is_err(), "the proxy was used for the loopback URL {url}");
    }
    // A `put` without a value fails after it has selected its proxy but before it connects.
    for (no_proxy, part) in
        [("other", "socks5:// is not supported"), ("kv.test", "no value"), ("*", "no value")]
    {
        let mut command = kvstore(&["put", "k", "--url", &url]);
        command.env("HTTPS_PROXY", format!("socks5://{proxy}")).env("no_proxy", no_proxy);
        let stderr = text(&run(command, b"").stderr);
        assert!(stderr.contains(part), "with no_proxy={no_proxy}: {stderr}");
    }
    let closed_address = format!("127.0.0.1:{}", free_port().expect("a port"));
    let rejected = put(&url, &[("https_proxy", &format!("http://ann:pass@{closed_address}"))]);
    expect_exit(&rejected, 7);
    let stderr = text(&rejected.stderr);
    assert!(
        stderr.contains(&format!("could not connect through the proxy {closed_address}"))
            && !stderr.contains("pass"),
        "{stderr}"
    );
    server.stop();
}

#[test]
fn client_connects_over_https_only_to_trusted_servers() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    let authority = TestCa::new().expect("a CA");
    let proxy = Nginx::start(&server.url, &authority.issue(&["localhost"]).expect("a certificate"))
        .expect("nginx");
    let ca_file = authority.file().display().to_string();
    let client = |url: &str, ca_file: &str, arguments: &[&str]| {
        let mut command = kvstore(arguments);
        command.env("KVSTORE_URL", url).env("KVSTORE_CA_FILE", ca_file);
        run(command, b"")
    };
    let url = proxy.url();
    expect_exit(&client(&url, &ca_file, &["put", "a key/with é", "sent in secret"]), 0);
    assert_eq!(expect_exit(&client(&url, &ca_file, &["get", "a key/with é"]), 0), "sent in secret");
    assert_eq!(
        expect_exit(&client(&url, &ca_file, &["list", "a key"]), 0),
        "a key/with é\tsent in secret\n"
    );
    let backup_dir = dir.path().join("copy").display().to_string();
    expect_exit(&client(&url, &ca_file, &["backup", &backup_dir]), 0);

    let other_ca = TestCa::new().expect("another CA");
    let other_ca_file = other_ca.file().display().to_string();
    let (by_address, plain) =
        (url.replace("localhost", "127.0.0.1"), server.url.replace("http", "https"));
    for (url, ca_file, exit, advice) in [
        (&url, &other_ca_file, 7, "provide the CA certificate as --ca-file"),
        (&by_address, &ca_file, 7, "does not match the host name"),
        (&plain, &ca_file, 7, "does not use TLS"),
        (&url, &"/nowhere".to_owned(), 2, "/nowhere"),
    ] {
        let rejected = client(url, ca_file, &["get", "a"]);
        expect_exit(&rejected, exit);
        assert!(
            text(&rejected.stderr).contains(advice),
            "{url} with {ca_file} printed: {}",
            text(&rejected.stderr)
        );
    }
    server.stop();
}
