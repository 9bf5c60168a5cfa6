//! Runs nginx as a TLS-terminating proxy in front of a test server.

use std::{fs, net::TcpStream, path::PathBuf, time::Duration};

use anyhow::{Result, bail};

use crate::{
    certificates::ServerCertificate, ports::free_port, programs::find_program,
    supervisor::SupervisedServer, wait::wait_until,
};

const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);

/// A running proxy.
#[derive(Debug)]
pub struct Nginx {
    _server: SupervisedServer,
    port: u16,
}

impl Nginx {
    /// Starts nginx with this certificate. It forwards requests under `/store/` to `upstream`
    /// (`http://host:port`).
    ///
    /// # Errors
    /// Returns an error if nginx is not installed or fails to start.
    pub fn start(upstream: &str, certificate: &ServerCertificate) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("kvstore-nginx-").tempdir()?.keep();
        let port = free_port()?;
        fs::write(dir.join("certificate.pem"), &certificate.certificate)?;
        fs::write(dir.join("key.pem"), &certificate.key)?;
        let file = dir.join("nginx.conf");
        let settings = format!(
            "daemon off; pid nginx.pid; error_log stderr;\n\
             events {{}}\n\
             http {{\n  access_log off; client_body_temp_path body; proxy_temp_path proxy;\n\
             fastcgi_temp_path fastcgi; uwsgi_temp_path uwsgi; scgi_temp_path scgi;\n\
             server {{\n    listen 127.0.0.1:{port} ssl; ssl_certificate certificate.pem; \
             ssl_certificate_key key.pem;\n\
             merge_slashes off; client_max_body_size 0;\n\
             location /store/ {{ proxy_pass {upstream}/; proxy_http_version 1.1; \
             proxy_set_header Host $http_host; }}\n  }}\n\
             }}\n"
        );
        fs::write(&file, settings)?;
        let log = dir.join("log");
        let program = find_program("nginx")?;
        let arguments = [&program, &PathBuf::from("-p"), &dir, &PathBuf::from("-c"), &file];
        let command: Vec<_> =
            arguments.iter().map(|argument| argument.display().to_string()).collect();
        let server = SupervisedServer::start(&command, "TERM", &dir, &log)?;
        let mut up = false;
        wait_until("nginx to accept connections", STARTUP_TIMEOUT, || {
            up = TcpStream::connect(("127.0.0.1", port)).is_ok();
            Ok(up || server.has_exited())
        })?;
        if !up {
            bail!("nginx failed to start: {}", fs::read_to_string(log).unwrap_or_default().trim());
        }
        Ok(Self { _server: server, port })
    }

    /// Returns the URL at which the upstream server is reachable through the proxy.
    #[must_use]
    pub fn url(&self) -> String {
        format!("https://localhost:{}/store", self.port)
    }
}
