//! The TLS settings, which must be consistent with each other.

use std::path::{Path, PathBuf};

use anyhow::{bail, ensure};
use clap::Args;
use serde::{Deserialize, Serialize};

use super::flags::TLS;

/// The server's certificate, and the certificates that it trusts.
#[derive(Clone, Args, Serialize, Deserialize)]
#[group(skip)]
pub(crate) struct TlsSettings {
    /// Enable HTTPS with this PEM certificate file
    ///
    /// The file contains the server certificate followed by any intermediate certificates. The
    /// server reloads it when it changes.
    #[arg(long, env = "KVSTORE_TLS_CERT", value_name = "FILE", help_heading = TLS)]
    tls_cert: Option<PathBuf>,

    /// PEM file with the private key for `--tls-cert`
    ///
    /// The key must be an unencrypted RSA (2048 to 4096 bits), P-256, P-384 or Ed25519 key.
    #[arg(long, env = "KVSTORE_TLS_KEY", value_name = "FILE", help_heading = TLS)]
    tls_key: Option<PathBuf>,

    /// Enable HTTPS for testing, with a self-signed certificate created in the data directory
    ///
    /// The certificate, `tls/cert.pem`, is valid for `localhost`, the listen address and the host
    /// name. The server reuses the certificate across restarts, and replaces it at startup if it
    /// expires within a month. Delete `tls/` if the host name changes.
    #[arg(long, help_heading = TLS)]
    tls_self_signed: bool,

    /// PEM file with the certificates to trust when connecting to other nodes [default: the
    /// system's CA certificates]
    ///
    /// The server also verifies its own certificate against this file.
    #[arg(long, env = "KVSTORE_CA_FILE", value_name = "FILE", help_heading = TLS)]
    ca_file: Option<PathBuf>,
}

impl TlsSettings {
    /// Returns the paths of the certificate and its private key, if both are set.
    pub(crate) fn certificate(&self) -> Option<(&Path, &Path)> {
        Some((self.tls_cert.as_deref()?, self.tls_key.as_deref()?))
    }

    /// Returns the path in `--tls-cert`, even if the private key is not set.
    pub(crate) fn certificate_file(&self) -> Option<&Path> {
        self.tls_cert.as_deref()
    }

    pub(crate) const fn is_self_signed(&self) -> bool {
        self.tls_self_signed
    }

    pub(crate) fn ca_file(&self) -> Option<&Path> {
        self.ca_file.as_deref()
    }

    pub(crate) const fn scheme(&self) -> &'static str {
        if self.tls_cert.is_some() || self.tls_self_signed { "https" } else { "http" }
    }

    pub(super) fn check(&self) -> anyhow::Result<()> {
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
