//! Runs the S3 server from the Python package moto. `requirements.txt` pins its version.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    fs,
    io::{Read, Write},
    net::{Ipv4Addr, TcpStream},
    sync::{
        OnceLock,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use anyhow::{Context, Result, anyhow, bail, ensure};

use crate::{
    packages::installed_packages, ports::free_port, supervisor::SupervisedServer, wait::wait_until,
};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(180);
const ACCESS_KEY_ID: &str = "AKIAKVSTORETESTKEY7Q";

/// A running S3 server.
#[derive(Debug)]
pub struct Moto {
    server: SupervisedServer,
    port: u16,
}

impl Moto {
    /// Returns the server that all tests in this process share. It accepts any credentials and
    /// returns three keys per listing page.
    ///
    /// # Errors
    /// Returns an error if moto is not installed or fails to start.
    pub fn shared() -> Result<&'static Self> {
        static SHARED: OnceLock<Result<Moto>> = OnceLock::new();
        SHARED.get_or_init(|| Self::start(3)).as_ref().map_err(|error| anyhow!("{error:#}"))
    }

    /// Starts a server that returns `page_size` keys per listing page.
    ///
    /// # Errors
    /// Returns an error if moto is not installed or fails to start.
    pub fn start(page_size: usize) -> Result<Self> {
        let python = installed_packages("moto")?.join("bin/python");
        let dir = tempfile::Builder::new().prefix("kvstore-moto-").tempdir()?.keep();
        let (log, port) = (dir.join("log"), free_port()?);
        let settings =
            [format!("MOTO_S3_DEFAULT_MAX_KEYS={page_size}"), format!("TMPDIR={}", dir.display())];
        let program = [
            python.display().to_string(),
            "-m".into(),
            "moto.server".into(),
            "--host=127.0.0.1".into(),
            format!("--port={port}"),
        ];
        let command = [
            &["env".into(), "-i".into(), "AWS_EC2_METADATA_DISABLED=true".into()][..],
            &settings,
            &program,
        ]
        .concat();
        let moto = Self { server: SupervisedServer::start(&command, "KILL", &dir, &log)?, port };
        wait_until("moto to respond", RESPONSE_TIMEOUT, || {
            Ok(moto.server.has_exited() || moto.send("s3", "GET /", b"").is_ok())
        })?;
        if moto.server.has_exited() {
            bail!("moto failed to start: {}", fs::read_to_string(log).unwrap_or_default().trim());
        }
        Ok(moto)
    }

    /// Returns the port on 127.0.0.1.
    #[must_use]
    pub const fn port(&self) -> u16 {
        self.port
    }

    /// Returns the environment variables for a client, with credentials and with every AWS endpoint
    /// set to this server.
    #[must_use]
    pub fn variables(&self) -> BTreeMap<&'static str, OsString> {
        variables(self.port)
    }

    /// Creates a bucket and returns its name.
    ///
    /// # Errors
    /// Returns an error if the request fails, as do the following methods.
    pub fn new_bucket(&self) -> Result<String> {
        static BUCKET_COUNT: AtomicU32 = AtomicU32::new(0);
        let name = format!("bucket-{}", BUCKET_COUNT.fetch_add(1, Ordering::Relaxed));
        self.send("s3", &format!("PUT /{name}"), b"").map(|_| name)
    }

    /// Returns the names of all objects in a bucket.
    pub fn names(&self, bucket: &str) -> Result<Vec<String>> {
        let listing =
            self.send("s3", &format!("GET /{bucket}?list-type=2&max-keys=1000000"), b"")?;
        Ok(elements(&listing, "Key"))
    }

    /// Returns the content of an object.
    pub fn get(&self, bucket: &str, name: &str) -> Result<Vec<u8>> {
        self.send("s3", &format!("GET /{bucket}/{name}"), b"")
    }

    /// Writes an object.
    pub fn put(&self, bucket: &str, name: &str, content: &[u8]) -> Result<()> {
        self.send("s3", &format!("PUT /{bucket}/{name}"), content).map(drop)
    }

    /// Deletes an object.
    pub fn delete(&self, bucket: &str, name: &str) -> Result<()> {
        self.send("s3", &format!("DELETE /{bucket}/{name}"), b"").map(drop)
    }

    /// Creates a user who may only perform these actions, and returns the user's environment
    /// variables. From then on, the server verifies signatures and permissions, so the other
    /// methods of this type fail.
    pub fn allow_only(&self, actions: &[&str]) -> Result<BTreeMap<&'static str, OsString>> {
        let policy = format!(
            r#"{{"Version":"2012-10-17","Statement":[{{"Effect":"Allow","Action":{actions:?},"Resource":"*"}}]}}"#
        );
        let policy: String = policy.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let iam = |query: &str| {
            self.send(
                "iam",
                &format!("GET /?Version=2010-05-08&UserName=archive&Action={query}"),
                b"",
            )
        };
        iam("CreateUser")?;
        iam(&format!("PutUserPolicy&PolicyName=archive&PolicyDocument={policy}"))?;
        let key = iam("CreateAccessKey")?;
        let mut variables = self.variables();
        for (variable, element) in
            [("AWS_ACCESS_KEY_ID", "AccessKeyId"), ("AWS_SECRET_ACCESS_KEY", "SecretAccessKey")]
        {
            variables.insert(variable, elements(&key, element).pop().context(element)?.into());
        }
        self.send("s3", "POST /moto-api/reset-auth", b"0").map(|_| variables)
    }

    /// Sends a request and returns the body of a successful response. The dummy signature only
    /// selects the AWS service.
    fn send(&self, service: &str, request: &str, body: &[u8]) -> Result<Vec<u8>> {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, self.port))?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        let signature = format!(
            "AWS4-HMAC-SHA256 \
             Credential={ACCESS_KEY_ID}/20260101/us-east-1/{service}/aws4_request, \
             SignedHeaders=host, Signature=0"
        );
        let headers = format!(
            "host: 127.0.0.1:{}\r\nauthorization: {signature}\r\ncontent-length: {}",
            self.port,
            body.len()
        );
        stream.write_all(
            &[format!("{request} HTTP/1.0\r\n{headers}\r\n\r\n").as_bytes(), body].concat(),
        )?;
        let mut response = Vec::new();
        stream.read_to_end(&mut response)?;
        ensure!(
            response.get(9) == Some(&b'2'),
            "moto responded to {request} with {}",
            String::from_utf8_lossy(&response)
        );
        let end = response
            .windows(4)
            .position(|bytes| bytes == b"\r\n\r\n")
            .context("the response has no complete headers")?;
        Ok(response.split_off(end + 4))
    }
}

pub(super) fn variables(port: u16) -> BTreeMap<&'static str, OsString> {
    let url = format!("http://127.0.0.1:{port}");
    let pairs = [
        ("AWS_ACCESS_KEY_ID", ACCESS_KEY_ID),
        ("AWS_SECRET_ACCESS_KEY", "test-secret"),
        ("AWS_ENDPOINT_URL", &url),
        ("AWS_METADATA_ENDPOINT", &url),
    ];
    pairs.into_iter().map(|(name, value)| (name, value.into())).collect()
}

fn elements(xml: &[u8], name: &str) -> Vec<String> {
    String::from_utf8_lossy(xml)
        .split(&format!("<{name}>"))
        .skip(1)
        .filter_map(|rest| Some(rest.split_once('<')?.0.to_owned()))
        .collect()
}
