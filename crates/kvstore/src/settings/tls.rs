//! The settings of TLS that belong together.

use std::path::Path;

use anyhow::{bail, ensure};

use super::Settings;

impl Settings {
    /// The files with the certificate and its key, where they were given.
    pub(crate) fn certificate(&self) -> Option<(&Path, &Path)> {
        Some((self.tls_cert.as_deref()?, self.tls_key.as_deref()?))
    }

    pub(crate) const fn scheme(&self) -> &'static str {
        if self.tls_cert.is_some() || self.tls_self_signed { "https" } else { "http" }
    }

    pub(super) fn check_tls(&self) -> anyhow::Result<()> {
        match (&self.tls_cert, &self.tls_key) {
            (Some(certificate), None) => bail!(
                "the certificate {} is given without its key; give the file with the key as --tls-key (KVSTORE_TLS_KEY)",
                certificate.display()
            ),
            (None, Some(key)) => {
                bail!(
                    "the key {} is given without its certificate; give the file with it as --tls-cert (KVSTORE_TLS_CERT)",
                    key.display()
                )
            }
            _ => {}
        }
        let has_both = self.tls_self_signed && self.tls_cert.is_some();
        ensure!(
            !has_both,
            "--tls-self-signed makes a certificate, and --tls-cert gives one; leave one of them out"
        );
        Ok(())
    }
}
