//! Loads the server's TLS certificate, reloads it when its files change, and warns before it
//! expires.

mod chain;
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
use kvstore_storage::job_health;
use tokio::{
    task::JoinSet,
    time::{Instant, MissedTickBehavior, interval},
};

pub(crate) use self::identity::{CertificateValidity, TlsIdentity};
use self::self_signed::{CERTIFICATE, SelfSigned};
use crate::{serve::reload::ReloadWatcher, settings::ServerSettings};

/// The subdirectory of the data directory that contains the self-signed certificate.
const TLS_DIR: &str = "tls";
const DAY: Duration = Duration::from_secs(86_400);
/// How often the certificate's validity is checked, and a rejected renewal is retried.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The server's active certificate. Dropping this value stops watching the certificate files.
pub(crate) struct ServerTls {
    identity: Arc<TlsIdentity>,
    is_self_signed: bool,
    _upkeep: JoinSet<()>,
}

impl ServerTls {
    /// Loads the certificate from `--tls-cert` and `--tls-key`, if they are set.
    ///
    /// # Errors
    /// Returns an error that names the invalid file and the reason.
    pub(crate) fn from_settings(settings: &ServerSettings) -> anyhow::Result<Option<Self>> {
        let Some((certificate, key)) = settings.certificate() else { return Ok(None) };
        let is_self_signed = false;
        Self::start(certificate, key, settings.ca_file.as_deref(), is_self_signed).map(Some)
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
        if !settings.tls_self_signed {
            return Ok(None);
        }

        let files = SelfSigned::load_or_generate(
            &settings.data_dir.join(TLS_DIR),
            &required_names(address),
            host_name(),
        )
        .map_err(|error| anyhow!(error))?;

        if files.is_new {
            let certificate = files.certificate.display();
            tracing::info!(%certificate, "generated a self-signed certificate");
        }

        let ca_file = None;
        let is_self_signed = true;
        Self::start(&files.certificate, &files.key, ca_file, is_self_signed).map(Some)
    }

    fn start(
        certificate: &Path,
        key: &Path,
        ca_file: Option<&Path>,
        is_self_signed: bool,
    ) -> anyhow::Result<Self> {
        let files = [certificate, key].into_iter().chain(ca_file).map(Path::to_owned);
        let reloads =
            ReloadWatcher::new(files.collect()).context("failed to register signal handlers")?;

        let identity =
            Arc::new(TlsIdentity::read(certificate, key, ca_file).map_err(|error| anyhow!(error))?);

        let mut upkeep = JoinSet::new();
        let advice = renewal_advice(is_self_signed);
        upkeep.spawn(watch_certificate(Arc::clone(&identity), reloads, advice));
        Ok(Self { identity, is_self_signed, _upkeep: upkeep })
    }

    /// Returns a function that provides the current TLS configuration for each new connection.
    pub(crate) fn config(&self) -> TlsConfig {
        let identity = Arc::clone(&self.identity);
        Arc::new(move || identity.config())
    }

    /// Returns a health check that reports a problem while clients reject the certificate.
    pub(crate) fn health_check(&self) -> ListenerProblem {
        let identity = Arc::clone(&self.identity);
        let renewal = renewal_advice(self.is_self_signed);
        Arc::new(move || check_usable(&identity, renewal).err())
    }

    /// Returns the certificate file that clients must trust explicitly, if the certificate is
    /// self-signed.
    pub(crate) fn self_signed_path(&self) -> Option<&Path> {
        self.is_self_signed.then(|| self.identity.file())
    }
}

/// Returns the path of the certificate that a server with these settings uses, if any.
pub(crate) fn certificate_file(settings: &ServerSettings) -> Option<PathBuf> {
    let self_signed =
        settings.tls_self_signed.then(|| settings.data_dir.join(TLS_DIR).join(CERTIFICATE));
    settings.tls_cert.clone().or(self_signed)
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

/// Returns the advice for a certificate that is about to expire.
const fn renewal_advice(is_self_signed: bool) -> &'static str {
    if is_self_signed { "restart the server to renew it" } else { "replace the certificate file" }
}

/// Reloads the certificate when its files change, and warns once a day when it is about to expire.
async fn watch_certificate(
    identity: Arc<TlsIdentity>,
    mut reloads: ReloadWatcher,
    renewal: &'static str,
) {
    metrics::describe_gauge!(
        "kvstore_tls_certificate_expiry_timestamp_seconds",
        metrics::Unit::Seconds,
        "Unix time at which the server certificate, or a certificate that it depends on, expires. \
         Requires TLS."
    );
    let expiry_gauge = metrics::gauge!("kvstore_tls_certificate_expiry_timestamp_seconds");
    let mut monitor = CertificateMonitor {
        identity,
        renewal,
        expiry_gauge,
        last_reload: Ok(()),
        warned_at: None,
    };

    let mut ticks = interval(CHECK_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        tokio::select! {
            _ = ticks.tick() => monitor.check_periodically(),
            () = reloads.next() => monitor.reload_on_request(),
        }
        monitor.warn_once_a_day();
    }
}

/// The state of the task that watches the certificate.
struct CertificateMonitor {
    identity: Arc<TlsIdentity>,
    /// The advice on how to renew the certificate.
    renewal: &'static str,
    expiry_gauge: metrics::Gauge,
    /// The result of the latest reload. The health report shows an error until a reload works.
    last_reload: Result<(), String>,
    /// When the last expiry warning for the active certificate was logged.
    warned_at: Option<Instant>,
}

impl CertificateMonitor {
    /// Reloads the certificate after SIGHUP or a change of its files.
    fn reload_on_request(&mut self) {
        self.reload();
        if let Err(reason) = &self.last_reload {
            tracing::error!(
                reason,
                "rejected the new TLS certificate; continuing to use the previous one"
            );
        }
    }

    /// Refreshes the status, and retries a rejected certificate, which may have become valid. A
    /// failed retry is not logged, because the rejection already was.
    fn check_periodically(&mut self) {
        // A pipe can be read only once, so a retry would block or find it empty.
        let should_retry = self.last_reload.is_err() && self.identity.has_regular_files();
        if should_retry {
            self.reload();
        } else {
            self.publish_status();
        }
    }

    fn reload(&mut self) {
        self.last_reload = self.identity.reload();
        self.publish_status();

        if self.last_reload.is_ok() {
            tracing::info!("reloaded the TLS certificate, which new connections will use");
            self.warned_at = None;
        }
    }

    /// Updates the expiry metric and the health report.
    fn publish_status(&self) {
        self.expiry_gauge.set(self.identity.not_after() as f64);
        job_health::record_without_retry("reload the TLS certificate", &self.last_reload);
        job_health::record_without_retry("serve TLS", &check_usable(&self.identity, self.renewal));
    }

    fn warn_once_a_day(&mut self) {
        if self.warned_at.is_some_and(|warned_at| warned_at.elapsed() < DAY) {
            return;
        }

        let has_warned = warn_about_expiry(&self.identity, self.renewal);
        if has_warned {
            self.warned_at = Some(Instant::now());
        }
    }
}

fn check_usable(identity: &TlsIdentity, renewal: &str) -> Result<(), String> {
    let CertificateValidity::Unusable { reason } = identity.remaining() else { return Ok(()) };
    Err(format!("its TLS certificate {reason}, so clients reject it; {renewal}"))
}

/// Logs a warning if the certificate is unusable or expires soon. Returns whether it logged one.
fn warn_about_expiry(identity: &TlsIdentity, renewal: &str) -> bool {
    let certificate = identity.file().display();
    match identity.remaining() {
        CertificateValidity::Valid { .. } => return false,
        CertificateValidity::ExpiringSoon { days } => {
            tracing::warn!(%certificate, days, "the TLS certificate expires soon; {renewal}")
        }
        CertificateValidity::Unusable { reason } => {
            tracing::warn!(%certificate, "the TLS certificate {reason}, so clients reject it; \
                {renewal}")
        }
    }
    true
}
