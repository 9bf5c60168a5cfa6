//! TLS to the database: what each `sslmode` of libpq asks of the server's certificate.

use std::{error::Error as _, path::Path, str::FromStr, sync::Arc};

use kvstore_tls as tls;
use rustls::{
    ClientConfig, RootCertStore,
    client::{WebPkiServerVerifier, danger::ServerCertVerifier},
    crypto::CryptoProvider,
};
use tokio_postgres::{Socket, config::SslMode as Asked, tls::MakeTlsConnect};
use tokio_postgres_rustls::MakeRustlsConnect;

/// The value of `sslrootcert` that stands for the authorities of the machine.
pub(super) const SYSTEM: &str = "system";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum SslMode {
    Disable,
    /// TLS where the server takes nothing else, with any certificate.
    Allow,
    /// TLS where the server takes it, with any certificate.
    #[default]
    Prefer,
    /// TLS, with any certificate.
    Require,
    /// TLS, with a certificate of a trusted authority, whatever its name.
    VerifyCa,
    /// The same, for the name that the server is reached by.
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
            other => Err(format!(
                "sslmode is {other:?}; give disable, allow, prefer, require, verify-ca or verify-full"
            )),
        }
    }
}

impl SslMode {
    /// What is asked of the server while the connection is made, and what where it refuses that. The rest is the certificate's matter.
    pub(super) const fn attempts(self) -> (Asked, Option<Asked>) {
        match self {
            Self::Disable => (Asked::Disable, None),
            Self::Allow => (Asked::Disable, Some(Asked::Require)),
            Self::Prefer => (Asked::Prefer, Some(Asked::Disable)),
            Self::Require | Self::VerifyCa | Self::VerifyFull => (Asked::Require, None),
        }
    }
}

/// Makes the TLS side of connections.
pub(super) type Tls = MakeRustlsConnect;

pub(super) type Stream = <Tls as MakeTlsConnect<Socket>>::Stream;

/// TLS for a mode, with the certificates of a file, of the machine (`system`), or of the machine where none are named.
///
/// # Errors
/// One sentence: the certificates can't be used.
pub(super) fn connector(mode: SslMode, roots: Option<&str>) -> Result<Tls, String> {
    let provider = tls::provider();
    // As with libpq, an authority that is named is checked.
    let mode = if mode == SslMode::Require && roots.is_some() { SslMode::VerifyCa } else { mode };
    let verifier: Arc<dyn ServerCertVerifier> = match mode {
        SslMode::Disable | SslMode::Allow | SslMode::Prefer | SslMode::Require => {
            tls::any_certificate_verifier()
        }
        SslMode::VerifyCa => tls::any_name_verifier(trusted(roots, &provider)?),
        SslMode::VerifyFull => trusted(roots, &provider)?,
    };
    let builder =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| format!("TLS can't be set up: {error}"))?;
    Ok(MakeRustlsConnect::new(
        builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth(),
    ))
}

fn trusted(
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
    verifier.map_err(|error| format!("the certificates of sslrootcert can't be used: {error}"))
}

/// Says in a sentence why there is no TLS, where that is why there is no connection. It does not heal by itself.
pub(super) fn describe_tls_failure(error: &tokio_postgres::Error) -> Option<String> {
    let cause = error.source()?;
    if let Some(tls_error) = tls::tls_error(cause) {
        return Some(tls::explain_error(tls_error, "the database", "sslrootcert"));
    }
    // The library has no kinds for these.
    match cause.to_string().as_str() {
        "server does not support TLS" => {
            Some("the database takes no TLS, and sslmode asks for it; switch it on there (ssl = on), or give sslmode=prefer".into())
        }
        "no hostname provided for TLS handshake" => Some("sslmode asks for TLS, and the host of the database is not named".into()),
        _ => None,
    }
}
