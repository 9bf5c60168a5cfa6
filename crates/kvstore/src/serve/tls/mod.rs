//! Loads the server's TLS certificate, reloads it when its files change, and warns before it
//! expires.

mod certificate;
mod chain;
mod files;
mod identity;
mod loaded;
mod monitor;
mod pem;
mod replacement;
mod self_signed;
mod verdict;

use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context, anyhow};
use kvstore_api::TlsConfig;
use kvstore_cluster::ListenerProblem;
use tokio::task::JoinSet;

pub(crate) use self::{
    files::CertificateFiles,
    identity::{CertificateValidity, TlsIdentity},
};
use self::{
    monitor::{check_usable, watch_certificate},
    self_signed::{CERTIFICATE, SelfSigned},
};
use super::reload::ReloadWatcher;
use crate::settings::ServerSettings;

/// The subdirectory of the data directory that contains the self-signed certificate.
const TLS_DIR: &str = "tls";

/// The server's active certificate. Dropping this value stops watching the certificate files.
pub(crate) struct ServerTls {
    identity: Arc<TlsIdentity>,
    origin: CertificateOrigin,
    _monitor_task: JoinSet<()>,
}

#[derive(Clone, Copy)]
enum CertificateOrigin {
    /// The operator provides the files.
    Configured,
    /// The server generates the files at startup.
    SelfSigned,
}

impl CertificateOrigin {
    const fn renewal_advice(self) -> &'static str {
        match self {
            Self::Configured => "replace the certificate file",
            Self::SelfSigned => "restart the server to renew it",
        }
    }
}

impl ServerTls {
    /// Loads the certificate from `--tls-cert` and `--tls-key`, if they are set.
    ///
    /// # Errors
    /// Returns an error that names the invalid file and the reason.
    pub(crate) fn from_settings(settings: &ServerSettings) -> anyhow::Result<Option<Self>> {
        let Some((certificate, key)) = settings.tls.certificate() else { return Ok(None) };
        let files = CertificateFiles::new(certificate, key).with_ca_file(settings.tls.ca_file());
        Self::start(files, CertificateOrigin::Configured).map(Some)
    }

    /// Loads or generates the self-signed certificate, if `--tls-self-signed` is set. The data
    /// directory must already exist.
    ///
    /// # Errors
    /// Returns an error if the certificate cannot be generated or written.
    pub(crate) fn self_signed(
        settings: &ServerSettings,
        address: SocketAddr,
    ) -> anyhow::Result<Option<Self>> {
        if !settings.tls.is_self_signed() {
            return Ok(None);
        }

        let self_signed = SelfSigned::load_or_generate(
            &settings.data_dir.join(TLS_DIR),
            &required_names(address),
            host_name(),
        )
        .map_err(|error| anyhow!(error))?;

        if self_signed.is_new {
            let certificate = self_signed.certificate.display();
            tracing::info!(%certificate, "generated a self-signed certificate");
        }

        let files = CertificateFiles::new(&self_signed.certificate, &self_signed.key);
        Self::start(files, CertificateOrigin::SelfSigned).map(Some)
    }

    /// Loads the certificate and starts watching its files.
    fn start(files: CertificateFiles, origin: CertificateOrigin) -> anyhow::Result<Self> {
        let reloads =
            ReloadWatcher::new(files.paths()).context("failed to register signal handlers")?;
        let identity = Arc::new(TlsIdentity::read(files).map_err(|error| anyhow!(error))?);

        let mut monitor_task = JoinSet::new();
        monitor_task.spawn(watch_certificate(
            Arc::clone(&identity),
            reloads,
            origin.renewal_advice(),
        ));
        Ok(Self { identity, origin, _monitor_task: monitor_task })
    }

    /// Returns a function that provides the current TLS configuration for each new connection.
    pub(crate) fn config(&self) -> TlsConfig {
        let identity = Arc::clone(&self.identity);
        Arc::new(move || identity.config())
    }

    /// Returns a health check that reports a problem while clients reject the certificate.
    pub(crate) fn health_check(&self) -> ListenerProblem {
        let identity = Arc::clone(&self.identity);
        let renewal_advice = self.origin.renewal_advice();
        Arc::new(move || check_usable(&identity, renewal_advice).err())
    }

    /// Returns the certificate file that clients must trust explicitly, if the certificate is
    /// self-signed.
    pub(crate) fn self_signed_path(&self) -> Option<&Path> {
        match self.origin {
            CertificateOrigin::SelfSigned => Some(self.identity.file()),
            CertificateOrigin::Configured => None,
        }
    }
}

/// Returns the path of the certificate that a server with these settings uses, if any.
pub(crate) fn certificate_file(settings: &ServerSettings) -> Option<PathBuf> {
    if let Some(configured) = settings.tls.certificate_file() {
        return Some(configured.to_owned());
    }
    settings.tls.is_self_signed().then(|| settings.data_dir.join(TLS_DIR).join(CERTIFICATE))
}

/// Returns the names that a self-signed certificate must cover. The host name is not required,
/// because it changes with every new container.
fn required_names(address: SocketAddr) -> Vec<String> {
    let mut names: Vec<String> = ["localhost", "127.0.0.1", "::1"].map(str::to_owned).into();
    if !address.ip().is_unspecified() && !address.ip().is_loopback() {
        names.push(address.ip().to_string());
    }
    names
}

/// Returns this machine's host name, unless it is `localhost` or is not a valid DNS name.
fn host_name() -> Option<String> {
    // Try both files, because a sandbox may hide one of them.
    let host = fs::read_to_string("/proc/sys/kernel/hostname")
        .or_else(|_| fs::read_to_string("/etc/hostname"))
        .unwrap_or_default();
    let host = host.trim();

    let is_name = !host.is_empty()
        && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte));
    (is_name && host != "localhost").then(|| host.to_ascii_lowercase())
}
