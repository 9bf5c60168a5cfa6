//! The server's active certificate and private key, which can be reloaded while the server runs.

use std::{path::Path, sync::Arc};

use arc_swap::ArcSwap;
use rustls::ServerConfig;

use super::{
    certificate::ValidityPeriod,
    files::CertificateFiles,
    loaded::{LoadedCertificate, seconds_now},
    replacement::check_replacement,
    verdict::ChainTrust,
};
use crate::limits::{CERTIFICATE_WARNING_DAYS, CERTIFICATE_WARNING_LIFE_DIVISOR};

const DAY_SECONDS: u64 = 86_400;

/// The remaining validity of a certificate, in whole days.
pub(crate) enum CertificateValidity {
    Valid {
        days: u64,
    },
    ExpiringSoon {
        days: u64,
    },
    /// Clients reject the certificate. `reason` completes a sentence about it.
    Unusable {
        reason: String,
    },
}

/// A certificate chain and its private key.
pub(crate) struct TlsIdentity {
    files: CertificateFiles,
    current: ArcSwap<LoadedCertificate>,
}

impl TlsIdentity {
    /// Loads the certificate and its private key, even if the chain fails verification.
    ///
    /// # Errors
    /// Returns a message that names the invalid file and suggests a fix.
    pub(crate) fn read(files: CertificateFiles) -> Result<Self, String> {
        let current = ArcSwap::from_pointee(LoadedCertificate::read(&files)?);
        Ok(Self { files, current })
    }

    /// Reloads the files. If they are invalid, the previous certificate remains in use.
    ///
    /// # Errors
    /// The same as for [`TlsIdentity::read`], or if clients that accept the previous certificate
    /// would reject the new one.
    pub(crate) fn reload(&self) -> Result<(), String> {
        let new = LoadedCertificate::read(&self.files)?;
        if let Err(reason) = check_replacement(&new, &self.current.load()) {
            return Err(format!(
                "the certificate in {} {reason}",
                self.files.certificate.display()
            ));
        }

        self.current.store(Arc::new(new));
        Ok(())
    }

    /// Returns the TLS configuration for a new connection.
    pub(crate) fn config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.current.load().config)
    }

    /// Returns the chain's expiry time as a Unix timestamp.
    pub(crate) fn not_after(&self) -> u64 {
        self.current.load().period.not_after
    }

    /// Returns the remaining validity, classified by whether the certificate needs to be replaced.
    pub(crate) fn remaining(&self) -> CertificateValidity {
        let current = self.current.load();
        if let Err(fault) = current.verdict_now() {
            return CertificateValidity::Unusable { reason: fault.to_string() };
        }

        let ValidityPeriod { not_before, not_after } = current.period;
        let lifetime = not_after.saturating_sub(not_before);
        let warning_period = (lifetime / CERTIFICATE_WARNING_LIFE_DIVISOR)
            .min(CERTIFICATE_WARNING_DAYS * DAY_SECONDS);

        let left = not_after.saturating_sub(seconds_now());
        let days = left / DAY_SECONDS;
        if left < warning_period {
            CertificateValidity::ExpiringSoon { days }
        } else {
            CertificateValidity::Valid { days }
        }
    }

    /// Returns the name of the issuer if the chain may be incomplete or from the wrong CA.
    pub(crate) fn unknown_ca(&self) -> Option<String> {
        let current = self.current.load();
        let is_unknown = match current.verdict_now().ok()? {
            ChainTrust::KnownCa => false,
            // The chain leads only to a certificate that is bundled in its own file.
            // An operator who sets `--ca-file` expects the chain to lead to one of those CAs.
            ChainTrust::OwnFile => self.files.ca_file.is_some(),
            ChainTrust::Unverified | ChainTrust::UnknownAlgorithm => true,
        };
        is_unknown.then(|| current.chain.required_ca())
    }

    /// Returns whether the files can be read repeatedly, which pipes cannot.
    pub(super) fn has_regular_files(&self) -> bool {
        self.files.certificate.is_file() && self.files.key.is_file()
    }

    /// Returns the path of the certificate file.
    pub(crate) fn file(&self) -> &Path {
        &self.files.certificate
    }
}
