//! The background task that reloads the server's certificate when its files change, reports its
//! status, and warns before it expires.

use std::{sync::Arc, time::Duration};

use kvstore_storage::job_health;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::identity::{CertificateValidity, TlsIdentity};
use crate::serve::reload::ReloadWatcher;

const DAY: Duration = Duration::from_secs(86_400);
/// How often the certificate's validity is checked, and a rejected renewal is retried.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Reloads the certificate when its files change, and warns once a day when it is about to expire.
pub(super) async fn watch_certificate(
    identity: Arc<TlsIdentity>,
    mut reloads: ReloadWatcher,
    renewal_advice: &'static str,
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
        renewal_advice,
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
    renewal_advice: &'static str,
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
        job_health::record_without_retry(
            "serve TLS",
            &check_usable(&self.identity, self.renewal_advice),
        );
    }

    /// Logs a warning if the certificate is unusable or expires soon.
    fn warn_once_a_day(&mut self) {
        if self.warned_at.is_some_and(|warned_at| warned_at.elapsed() < DAY) {
            return;
        }

        let certificate = self.identity.file().display();
        let renewal_advice = self.renewal_advice;
        match self.identity.remaining() {
            CertificateValidity::Valid { .. } => return,
            CertificateValidity::ExpiringSoon { days } => {
                tracing::warn!(%certificate, days, "the TLS certificate expires soon; \
                    {renewal_advice}");
            }
            CertificateValidity::Unusable { reason } => {
                tracing::warn!(%certificate, "the TLS certificate {reason}, so clients reject it; \
                    {renewal_advice}");
            }
        }
        self.warned_at = Some(Instant::now());
    }
}

pub(super) fn check_usable(identity: &TlsIdentity, renewal_advice: &str) -> Result<(), String> {
    let CertificateValidity::Unusable { reason } = identity.remaining() else { return Ok(()) };
    Err(format!("its TLS certificate {reason}, so clients reject it; {renewal_advice}"))
}
