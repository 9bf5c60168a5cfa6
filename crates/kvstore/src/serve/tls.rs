//! The certificate of the server: where it comes from, when it is read again, and the warnings of its end.

mod identity;
mod self_signed;

use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, anyhow};
use kvstore_api::TlsConfig;
use kvstore_cluster::ListenerProblem;
use tokio::{
    task::JoinSet,
    time::{Instant, interval},
};

pub(crate) use self::identity::{CertificateValidity, TlsIdentity};
use self::self_signed::{CERTIFICATE, SelfSigned};
use crate::{serve::reload::ReloadWatcher, settings::Settings};

/// The folder of a self-signed certificate in the data directory.
const TLS_DIR: &str = "tls";
const DAY: Duration = Duration::from_secs(86_400);
/// How often the end of the certificate is looked at.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(3_600);

/// The certificate in use. Its files are not followed any more once this is dropped.
pub(crate) struct ServerTls {
    identity: Arc<TlsIdentity>,
    is_self_signed: bool,
    _upkeep: JoinSet<()>,
}

impl ServerTls {
    /// The certificate that was given, if one was.
    ///
    /// # Errors
    /// Says which file can't be used, and why.
    pub(crate) fn from_settings(settings: &Settings) -> anyhow::Result<Option<Self>> {
        let Some((certificate, key)) = settings.certificate() else { return Ok(None) };
        Self::start(certificate, key, false).map(Some)
    }

    /// The self-signed certificate in the data directory, if one was asked for. The directory must be there.
    ///
    /// # Errors
    /// It can't be made.
    pub(crate) fn self_signed(
        settings: &Settings,
        address: SocketAddr,
    ) -> anyhow::Result<Option<Self>> {
        if !settings.tls_self_signed {
            return Ok(None);
        }
        let files = SelfSigned::load_or_generate(
            &settings.data_dir.join(TLS_DIR),
            &addresses(address),
            host_name(),
        )
        .map_err(|error| anyhow!(error))?;
        if files.is_new {
            tracing::info!(certificate = %files.certificate.display(), "a self-signed certificate was made");
        }
        Self::start(&files.certificate, &files.key, true).map(Some)
    }

    fn start(certificate: &Path, key: &Path, is_self_signed: bool) -> anyhow::Result<Self> {
        let reloads = ReloadWatcher::new(vec![certificate.to_owned(), key.to_owned()])
            .context("signals can't be caught")?;
        let identity =
            Arc::new(TlsIdentity::read(certificate, key).map_err(|error| anyhow!(error))?);
        let mut upkeep = JoinSet::new();
        upkeep.spawn(watch_certificate(Arc::clone(&identity), reloads));
        Ok(Self { identity, is_self_signed, _upkeep: upkeep })
    }

    /// What new connections are encrypted with.
    pub(crate) fn config(&self) -> TlsConfig {
        let identity = Arc::clone(&self.identity);
        Arc::new(move || identity.config())
    }

    /// Says that the certificate has expired, once it has.
    pub(crate) fn expiry_check(&self) -> ListenerProblem {
        let identity = Arc::clone(&self.identity);
        let problem = "its TLS certificate has expired, and clients refuse it; replace the file";
        Arc::new(move || {
            matches!(identity.remaining(), CertificateValidity::Expired).then(|| problem.to_owned())
        })
    }

    /// The file that clients have to be given, where no authority vouches for this server.
    pub(crate) fn self_signed_path(&self) -> Option<&Path> {
        self.is_self_signed.then(|| self.identity.file())
    }
}

/// Where the certificate of a server with these settings is, if it has one.
pub(crate) fn certificate_file(settings: &Settings) -> Option<PathBuf> {
    let self_signed =
        settings.tls_self_signed.then(|| settings.data_dir.join(TLS_DIR).join(CERTIFICATE));
    settings.certificate().map(|(certificate, _)| certificate.to_owned()).or(self_signed)
}

/// The names by which the server is reached wherever it runs with these settings.
fn addresses(address: SocketAddr) -> Vec<String> {
    let mut names: Vec<String> = ["localhost", "127.0.0.1", "::1"].map(str::to_owned).into();
    if !address.ip().is_unspecified() && !address.ip().is_loopback() {
        names.push(address.ip().to_string());
    }
    names
}

fn host_name() -> Option<String> {
    // In a sandbox one of them may be out of reach.
    let host = fs::read_to_string("/proc/sys/kernel/hostname")
        .or_else(|_| fs::read_to_string("/etc/hostname"))
        .unwrap_or_default();
    let host = host.trim();
    let is_name = !host.is_empty()
        && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte));
    (is_name && host != "localhost").then(|| host.to_ascii_lowercase())
}

/// Reads the files again when they change, and says in time when the certificate ends.
async fn watch_certificate(identity: Arc<TlsIdentity>, mut reloads: ReloadWatcher) {
    metrics::describe_gauge!(
        "kvstore_tls_certificate_expiry_timestamp_seconds",
        metrics::Unit::Seconds,
        "Unix time at which the server certificate expires. Requires TLS."
    );
    let expiry_gauge = metrics::gauge!("kvstore_tls_certificate_expiry_timestamp_seconds");
    let mut ticks = interval(EXPIRY_CHECK_INTERVAL);
    let mut warned: Option<Instant> = None;
    loop {
        expiry_gauge.set(identity.not_after() as f64);
        tokio::select! {
            _ = ticks.tick() => {}
            () = reloads.next() => {
                match identity.reload() {
                    Ok(()) => tracing::info!("the TLS certificate was read again, and new connections get it"),
                    Err(reason) => tracing::error!(reason, "the new TLS certificate is refused, and the last one stays"),
                }
                warned = None;
            }
        }
        if warned.is_none_or(|at| at.elapsed() >= DAY) && warn_about_expiry(&identity) {
            warned = Some(Instant::now());
        }
    }
}

/// Warns of a certificate that ends soon, or has ended. Says whether it did.
fn warn_about_expiry(identity: &TlsIdentity) -> bool {
    let certificate = identity.file().display();
    match identity.remaining() {
        CertificateValidity::Valid { .. } => return false,
        CertificateValidity::ExpiringSoon { days } => {
            tracing::warn!(%certificate, days, "the TLS certificate ends soon; replace the file")
        }
        CertificateValidity::Expired => {
            tracing::warn!(%certificate, "the TLS certificate has expired, and clients refuse it; replace the file")
        }
    }
    true
}
