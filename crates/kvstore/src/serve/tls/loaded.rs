//! Loads a certificate and its key once. The result is the TLS configuration for new connections,
//! together with the outcome of verifying the chain.

use std::{path::Path, sync::Arc};

use kvstore_storage::{Clock as _, SystemClock};
use rustls::{
    InconsistentKeys, ServerConfig,
    crypto::ring::Ticketer,
    pki_types::{CertificateDer, PrivateKeyDer},
    sign::{CertifiedKey, SigningKey},
};

use super::{
    certificate::ValidityPeriod,
    chain::CertificateChain,
    files::CertificateFiles,
    pem::{read_chain, read_key},
    verdict::ChainVerdict,
};

/// The ALPN protocols. A client that offers only other protocols is rejected.
const PROTOCOLS: [&[u8]; 2] = [b"http/1.1", b"http/1.0"];

pub(super) struct LoadedCertificate {
    pub(super) config: Arc<ServerConfig>,
    pub(super) chain: CertificateChain,
    pub(super) verdict_at_load: ChainVerdict,
    /// The validity period of the certificate whose expiry ends the chain's validity. This can be
    /// an issuer that expires before the server's own certificate.
    pub(super) period: ValidityPeriod,
}

impl LoadedCertificate {
    pub(super) fn read(files: &CertificateFiles) -> Result<Self, String> {
        let CertificateFiles { certificate, key, ca_file } = files;

        let der_chain = read_chain(certificate)?;
        let configured_cas = match ca_file {
            // A single node does not need the CA file, so an unreadable one must not stop it.
            Some(path) => read_chain(path).unwrap_or_default(),
            None => Vec::new(),
        };
        let chain = CertificateChain::parse(&der_chain, &configured_cas).map_err(|reason| {
            format!("the certificate in {} is invalid: {reason}", certificate.display())
        })?;

        let private_key = read_key(key)?;
        let signer = load_signer(&private_key, key)?;
        check_chain_order(&der_chain, &signer, certificate)?;
        let config = server_config(der_chain, private_key, certificate, key)?;

        let now = seconds_now();
        let verdict_at_load = chain.verify(now);
        let period = chain.limiting_period(now);
        Ok(Self { config: Arc::new(config), chain, verdict_at_load, period })
    }

    /// Verifies the chain again if the passing of time may have changed the result.
    pub(super) fn verdict_now(&self) -> ChainVerdict {
        let now = seconds_now();
        match self.verdict_at_load {
            Ok(trust) if now <= self.period.not_after => Ok(trust),
            _ => self.chain.verify(now),
        }
    }
}

fn load_signer(
    private_key: &PrivateKeyDer<'_>,
    path: &Path,
) -> Result<Arc<dyn SigningKey>, String> {
    kvstore_tls::provider().key_provider.load_private_key(private_key.clone_key()).map_err(|_| {
        format!(
            "the key in {} is corrupt or has an unsupported type; use RSA with 2048 to 4096 bits, \
             P-256, P-384 or Ed25519",
            path.display()
        )
    })
}

/// Rejects a chain in which the certificate for the private key is not the first one.
fn check_chain_order(
    chain: &[CertificateDer<'static>],
    signer: &Arc<dyn SigningKey>,
    path: &Path,
) -> Result<(), String> {
    let server_position = chain.iter().position(|certificate| {
        CertifiedKey::new(vec![certificate.clone()], Arc::clone(signer)).keys_match().is_ok()
    });

    if server_position.is_some_and(|position| position > 0) {
        return Err(format!(
            "the certificates in {} are in the wrong order; put the server certificate first, \
             followed by the intermediate certificates",
            path.display()
        ));
    }
    Ok(())
}

/// Builds the TLS configuration. The paths are only used in error messages.
fn server_config(
    chain: Vec<CertificateDer<'static>>,
    private_key: PrivateKeyDer<'static>,
    certificate_path: &Path,
    key_path: &Path,
) -> Result<ServerConfig, String> {
    let builder = ServerConfig::builder_with_provider(kvstore_tls::provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| format!("cannot configure TLS: {error}"))?;
    let mut config = builder
        .with_no_client_auth()
        .with_single_cert(chain, private_key)
        .map_err(|error| describe_key_pair_error(&error, certificate_path, key_path))?;

    config.alpn_protocols = PROTOCOLS.map(<[u8]>::to_vec).into();
    // Use session tickets, so that resumption needs no memory on the server. The ticket keys are
    // discarded when the certificate is reloaded.
    config.ticketer = Ticketer::new().map_err(|error| format!("cannot configure TLS: {error}"))?;
    Ok(config)
}

fn describe_key_pair_error(error: &rustls::Error, certificate: &Path, key: &Path) -> String {
    match error {
        rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch) => format!(
            "the key in {} does not match the certificate in {}; use a certificate and key that \
             were generated together",
            key.display(),
            certificate.display()
        ),
        error => format!(
            "cannot use the certificate in {} with the key in {}: {error}",
            certificate.display(),
            key.display()
        ),
    }
}

/// Returns the current time as a Unix timestamp.
pub(super) fn seconds_now() -> u64 {
    SystemClock::default().wall().whole_seconds().try_into().unwrap_or_default()
}
