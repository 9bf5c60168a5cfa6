//! TLS for database connections. It implements the certificate checks of each libpq `sslmode`.

use std::{path::Path, str::FromStr, sync::Arc};

use kvstore_tls as tls;
use rustls::{
    ClientConfig, RootCertStore,
    client::{WebPkiServerVerifier, danger::ServerCertVerifier},
    crypto::CryptoProvider,
};
use tokio_postgres::{Socket, config::SslMode as DriverSslMode, tls::MakeTlsConnect};
use tokio_postgres_rustls::MakeRustlsConnect;

/// The `sslrootcert` value that selects the system's CA certificates.
pub(super) const SYSTEM: &str = "system";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum SslMode {
    Disable,
    /// Uses TLS only if the server requires it, and accepts any certificate.
    Allow,
    /// Uses TLS if the server supports it, and accepts any certificate.
    #[default]
    Prefer,
    /// Requires TLS, and accepts any certificate.
    Require,
    /// Requires TLS and a certificate from a trusted CA, but does not verify the host name.
    VerifyCa,
    /// Like `VerifyCa`, but also verifies the host name.
    VerifyFull,
}

impl FromStr for SslMode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "disable" => Ok(Self::Disable),
            "allow" => Ok(Self::Allow),
            "prefer" => Ok(Self::Prefer),
            "require" => Ok(Self::Require),
            "verify-ca" => Ok(Self::VerifyCa),
            "verify-full" => Ok(Self::VerifyFull),
            _ => Err("sslmode is invalid; use disable, allow, prefer, require, verify-ca or \
                verify-full"
                .into()),
        }
    }
}

impl SslMode {
    /// Returns the TLS negotiation for the first connection attempt, and the fallback if the server
    /// rejects it. Certificate verification is configured separately.
    pub(super) const fn attempts(self) -> (DriverSslMode, Option<DriverSslMode>) {
        match self {
            Self::Disable => (DriverSslMode::Disable, None),
            Self::Allow => (DriverSslMode::Disable, Some(DriverSslMode::Require)),
            Self::Prefer => (DriverSslMode::Prefer, Some(DriverSslMode::Disable)),
            Self::Require | Self::VerifyCa | Self::VerifyFull => (DriverSslMode::Require, None),
        }
    }
}

/// The TLS connector.
pub(super) type PostgresTlsConnector = MakeRustlsConnect;

pub(super) type PostgresTlsStream = <PostgresTlsConnector as MakeTlsConnect<Socket>>::Stream;

/// Creates the connector for `mode`. `roots` is a file of CA certificates. If it is `system` or
/// `None`, `verify-full` uses the system's CA certificates.
///
/// # Errors
/// Returns a one-sentence description if the certificates cannot be used.
pub(super) fn connector(
    mode: SslMode,
    roots: Option<&str>,
) -> Result<PostgresTlsConnector, String> {
    let provider = tls::provider();
    // As in libpq, `require` verifies the certificate if CA certificates are specified.
    let mode = if mode == SslMode::Require && roots.is_some() { SslMode::VerifyCa } else { mode };
    let verifier: Arc<dyn ServerCertVerifier> = match mode {
        SslMode::Disable | SslMode::Allow | SslMode::Prefer | SslMode::Require => {
            tls::any_certificate_verifier()
        }
        // As in libpq, a CA must be named, because anyone can get a certificate from a public CA.
        SslMode::VerifyCa if roots.is_none() => {
            return Err("sslmode=verify-ca without sslrootcert would accept any public \
                certificate; set sslrootcert to the file of your CA, or use sslmode=verify-full"
                .into());
        }
        SslMode::VerifyCa => tls::any_name_verifier(ca_verifier(roots, &provider)?),
        SslMode::VerifyFull => ca_verifier(roots, &provider)?,
    };

    let builder =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| format!("cannot set up TLS: {error}"))?;
    let mut config =
        builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth();

    // PostgreSQL requires this with `sslnegotiation=direct`.
    config.alpn_protocols = vec![b"postgresql".to_vec()];
    Ok(MakeRustlsConnect::new(config))
}

fn ca_verifier(
    roots: Option<&str>,
    provider: &Arc<CryptoProvider>,
) -> Result<Arc<WebPkiServerVerifier>, String> {
    let roots: RootCertStore = match roots {
        None | Some(SYSTEM) => tls::load_system_roots(),
        Some(path) => tls::load_roots_from_file(Path::new(path)),
    }
    .map_err(|reason| format!("{reason} (sslrootcert)"))?;

    let verifier =
        WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(provider)).build();
    verifier.map_err(|error| format!("cannot use the certificates in sslrootcert: {error}"))
}
