//! `TlsIdentity`: the certificate and the key that a server proves itself by, read from PEM files,
//! and read again on demand.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use arc_swap::ArcSwap;
use kvstore_storage::{Clock as _, SystemClock};
use rustls::{
    InconsistentKeys, ServerConfig,
    crypto::ring::Ticketer,
    pki_types::{
        CertificateDer, PrivateKeyDer,
        pem::{Error as PemError, PemObject},
    },
    sign::CertifiedKey,
};
use x509_cert::{Certificate, der::Decode};

use crate::limits::{CERTIFICATE_WARNING_DAYS, CERTIFICATE_WARNING_LIFE_DIVISOR};

/// What is spoken over TLS (ALPN). Clients that offer none of these are refused.
const PROTOCOLS: [&[u8]; 2] = [b"http/1.1", b"http/1.0"];
const DAY_SECONDS: u64 = 86_400;

/// How much of a certificate's life is left, in whole days.
pub(crate) enum CertificateValidity {
    Valid { days: u64 },
    ExpiringSoon { days: u64 },
    Expired,
}

/// A certificate with its key.
pub(crate) struct TlsIdentity {
    certificate: PathBuf,
    key: PathBuf,
    current: ArcSwap<LoadedCertificate>,
}

/// What the files held when they were read last.
struct LoadedCertificate {
    config: Arc<ServerConfig>,
    not_before: u64,
    not_after: u64,
}

impl TlsIdentity {
    /// Reads the files: the certificate, with those between it and its authority behind it, and its key.
    ///
    /// # Errors
    /// One sentence, which names the file and what to do.
    pub(crate) fn read(certificate: &Path, key: &Path) -> Result<Self, String> {
        let current = ArcSwap::from_pointee(LoadedCertificate::read(certificate, key)?);
        Ok(Self { certificate: certificate.to_owned(), key: key.to_owned(), current })
    }

    /// Reads the files again. Where they can't be used, the last ones stay.
    ///
    /// # Errors
    /// As for [`TlsIdentity::read`].
    pub(crate) fn reload(&self) -> Result<(), String> {
        let new = LoadedCertificate::read(&self.certificate, &self.key)?;
        if new.not_after <= seconds_now() && self.not_after() > seconds_now() {
            return Err(format!("the certificate in {} has expired", self.certificate.display()));
        }
        self.current.store(Arc::new(new));
        Ok(())
    }

    /// The settings for the next connection.
    pub(crate) fn config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.current.load().config)
    }

    /// When the certificate ends, in seconds since 1970.
    pub(crate) fn not_after(&self) -> u64 {
        self.current.load().not_after
    }

    /// Whether it is time to replace it.
    pub(crate) fn remaining(&self) -> CertificateValidity {
        let LoadedCertificate { not_before, not_after, .. } = **self.current.load();
        let Some(left) = not_after.checked_sub(seconds_now()) else {
            return CertificateValidity::Expired;
        };
        let warning_period = (not_after.saturating_sub(not_before)
            / CERTIFICATE_WARNING_LIFE_DIVISOR)
            .min(CERTIFICATE_WARNING_DAYS * DAY_SECONDS);
        let days = left / DAY_SECONDS;
        if left < warning_period {
            CertificateValidity::ExpiringSoon { days }
        } else {
            CertificateValidity::Valid { days }
        }
    }

    /// The file with the certificate.
    pub(crate) fn file(&self) -> &Path {
        &self.certificate
    }
}

impl LoadedCertificate {
    fn read(certificate: &Path, key: &Path) -> Result<Self, String> {
        let chain = read_chain(certificate)?;
        let validity = chain.first().map_or(Err("it holds none".into()), validity_period);
        let (not_before, not_after) = validity.map_err(|reason| {
            format!("the certificate in {} can't be used: {reason}", certificate.display())
        })?;
        let private_key = read_key(key)?;
        let signer = kvstore_tls::provider().key_provider.load_private_key(private_key.clone_key()).map_err(|_| {
            format!(
                "the key in {} is damaged, or of a kind that can't be used; give RSA of 2048 to 4096 bits, P-256, P-384 or Ed25519",
                key.display()
            )
        })?;
        let matches_key = |other: &CertificateDer<'static>| {
            CertifiedKey::new(vec![other.clone()], Arc::clone(&signer)).keys_match().is_ok()
        };
        if chain.iter().position(matches_key).is_some_and(|at| at > 0) {
            return Err(format!(
                "the certificates in {} are in the wrong order; put the server's own first, and its authorities behind it",
                certificate.display()
            ));
        }
        let builder = ServerConfig::builder_with_provider(kvstore_tls::provider())
            .with_safe_default_protocol_versions();
        let builder = builder.map_err(|error| format!("TLS can't be set up: {error}"))?;
        let mut config = builder.with_no_client_auth().with_single_cert(chain, private_key).map_err(|error| match error {
            rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch) => format!(
                "the key in {} is not the one of the certificate in {}; give the two files that were made together",
                key.display(),
                certificate.display()
            ),
            error => format!("the certificate in {} can't be used with the key in {}: {error}", certificate.display(), key.display()),
        })?;
        config.alpn_protocols = PROTOCOLS.map(<[u8]>::to_vec).into();
        // Sessions are resumed by what the clients keep, so they take no memory here. The keys of tickets end with the certificate.
        config.ticketer =
            Ticketer::new().map_err(|error| format!("TLS can't be set up: {error}"))?;
        Ok(Self { config: Arc::new(config), not_before, not_after })
    }
}

fn read_chain(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let file_name = path.display();
    let pem = kvstore_tls::read_pem(path)
        .map_err(|error| format!("the certificate {file_name} can't be read: {error}"))?;
    let chain: Vec<_> =
        CertificateDer::pem_slice_iter(&pem).collect::<Result<_, _>>().map_err(|error| {
            format!("the certificate in {file_name} can't be used: {}", describe_pem_error(&error))
        })?;
    if chain.is_empty() {
        return Err(format!(
            "{file_name} holds no certificate; give a PEM file with a line -----BEGIN CERTIFICATE-----"
        ));
    }
    Ok(chain)
}

fn read_key(path: &Path) -> Result<PrivateKeyDer<'static>, String> {
    let file_name = path.display();
    let pem = kvstore_tls::read_pem(path)
        .map_err(|error| format!("the key {file_name} can't be read: {error}"))?;
    let is_encrypted = ["-----BEGIN ENCRYPTED PRIVATE KEY-----", "Proc-Type: 4,ENCRYPTED"]
        .map(|marker| String::from_utf8_lossy(&pem).contains(marker));
    PrivateKeyDer::from_pem_slice(&pem).map_err(|error| match error {
        _ if is_encrypted.contains(&true) => {
            format!("the key in {file_name} has a passphrase; write it without one, as `openssl pkey -in {file_name} -out new.pem` does")
        }
        PemError::NoItemsFound => format!("{file_name} holds no key; give a PEM file with a line -----BEGIN PRIVATE KEY-----"),
        error => format!("the key in {file_name} can't be used: {}", describe_pem_error(&error)),
    })
}

/// What is wrong with a PEM file. The library tells lines as numbers.
fn describe_pem_error(error: &PemError) -> String {
    match error {
        PemError::MissingSectionEnd { .. } => "it is cut off before its line -----END".to_owned(),
        PemError::IllegalSectionStart { .. } => "a line -----BEGIN is not as it must be".to_owned(),
        error => error.to_string(),
    }
}

/// Seconds since 1970, in which certificates count too.
pub(super) fn seconds_now() -> u64 {
    SystemClock::default().wall().whole_seconds().try_into().unwrap_or_default()
}

/// When a certificate begins and ends, in seconds since 1970.
fn validity_period(certificate: &CertificateDer<'static>) -> Result<(u64, u64), String> {
    let validity = Certificate::from_der(certificate)
        .map_err(|error| error.to_string())?
        .tbs_certificate
        .validity;
    Ok((
        validity.not_before.to_unix_duration().as_secs(),
        validity.not_after.to_unix_duration().as_secs(),
    ))
}
