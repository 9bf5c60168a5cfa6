//! Validates that the TLS settings are consistent with each other.

use std::path::Path;

use anyhow::{bail, ensure};

use super::ServerSettings;

impl ServerSettings {
    /// Returns the paths of the certificate and its private key, if both are set.
    pub(crate) fn certificate(&self) -> Option<(&Path, &Path)> {
        Some((self.tls_cert.as_deref()?, self.tls_key.as_deref()?))
    }

    pub(crate) const fn scheme(&self) -> &'static str {
        if self.tls_cert.is_some() || self.tls_self_signed { "https" } else { "http" }
    }

    pub(super) fn check_tls(&self) -> anyhow::Result<()> {
        match (&self.tls_cert, &self.tls_key) {
            (Some(certificate), None) => bail!(
                "the certificate {} is set without a private key; specify the key file with \
                 --tls-key (KVSTORE_TLS_KEY)",
                certificate.display()
            ),
            (None, Some(key)) => {
                bail!(
                    "the private key {} is set without a certificate; specify the certificate \
                     file with --tls-cert (KVSTORE_TLS_CERT)",
                    key.display()
                )
            }
            _ => {}
        }

        let has_both = self.tls_self_signed && self.tls_cert.is_some();
        ensure!(
            !has_both,
            "--tls-self-signed and --tls-cert cannot be used together; omit one of them"
        );
        Ok(())
    }
}
