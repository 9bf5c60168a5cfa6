//! The server's certificate and private key, which are loaded from PEM files and can be reloaded.
//!
//! The first load accepts a certificate even if its chain fails verification. A reload is stricter,
//! because it must not lock out clients that work now. `reason_to_reject` refuses a certificate
//! that has a new fault, newly uses an unsupported algorithm, has a less trusted or less complete
//! chain, or lacks one of the previous host names. A restart therefore overrides these checks.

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
    sign::{CertifiedKey, SigningKey},
};

use super::chain::{CertificateChain, ChainFault, ChainTrust, ValidityPeriod};
use crate::limits::{CERTIFICATE_WARNING_DAYS, CERTIFICATE_WARNING_LIFE_DIVISOR};

/// The ALPN protocols. A client that offers only other protocols is rejected.
const PROTOCOLS: [&[u8]; 2] = [b"http/1.1", b"http/1.0"];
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
    certificate: PathBuf,
    key: PathBuf,
    ca_file: Option<PathBuf>,
    current: ArcSwap<LoadedCertificate>,
}

/// The TLS configuration and validity period from the last successful load.
struct LoadedCertificate {
    config: Arc<ServerConfig>,
    chain: CertificateChain,
    /// The result of the verification at load time.
    verdict: Result<ChainTrust, ChainFault>,
    /// The validity period of the certificate whose expiry ends the chain's validity. This can be
    /// an issuer that expires before the server's own certificate.
    period: ValidityPeriod,
}

impl TlsIdentity {
    /// Loads the certificate and its private key. The certificate file contains the server
    /// certificate followed by any intermediate certificates.
    ///
    /// # Errors
    /// Returns a message that names the invalid file and suggests a fix.
    pub(crate) fn read(
        certificate: &Path,
        key: &Path,
        ca_file: Option<&Path>,
    ) -> Result<Self, String> {
        Ok(Self {
            certificate: certificate.to_owned(),
            key: key.to_owned(),
            ca_file: ca_file.map(Path::to_owned),
            current: ArcSwap::from_pointee(LoadedCertificate::read(certificate, key, ca_file)?),
        })
    }

    /// Reloads the files. If they are invalid, the previous certificate remains in use.
    ///
    /// # Errors
    /// The same as for [`TlsIdentity::read`], or if clients that accept the previous certificate
    /// would reject the new one.
    pub(crate) fn reload(&self) -> Result<(), String> {
        let new = LoadedCertificate::read(&self.certificate, &self.key, self.ca_file.as_deref())?;
        if let Some(reason) = new.reason_to_reject(&self.current.load()) {
            return Err(format!("the certificate in {} {reason}", self.certificate.display()));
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
            // An operator who sets `--ca-file` expects the chain to lead to one of those CAs.
            ChainTrust::OwnFile => self.ca_file.is_some(),
            ChainTrust::Unverified | ChainTrust::UnknownAlgorithm => true,
        };
        is_unknown.then(|| current.chain.required_ca())
    }

    /// Returns whether the files can be read repeatedly, which pipes cannot.
    pub(super) fn has_regular_files(&self) -> bool {
        self.certificate.is_file() && self.key.is_file()
    }

    /// Returns the path of the certificate file.
    pub(crate) fn file(&self) -> &Path {
        &self.certificate
    }
}

impl LoadedCertificate {
    fn read(certificate: &Path, key: &Path, ca_file: Option<&Path>) -> Result<Self, String> {
        let chain = read_chain(certificate)?;
        // A single node does not need the CA file, so an unreadable one must not stop it.
        let authorities = ca_file.and_then(|path| read_chain(path).ok()).unwrap_or_default();
        let parsed = CertificateChain::parse(&chain, &authorities).map_err(|reason| {
            format!("the certificate in {} is invalid: {reason}", certificate.display())
        })?;

        let private_key = read_key(key)?;
        let signer = load_signer(&private_key, key)?;
        check_chain_order(&chain, &signer, certificate)?;
        let config = server_config(chain, private_key, certificate, key)?;

        let now = seconds_now();
        let verdict = parsed.verify(now);
        let period = parsed.limiting_period(now);
        Ok(Self { config: Arc::new(config), chain: parsed, verdict, period })
    }

    /// Verifies the chain again if the passing of time may have changed the result.
    fn verdict_now(&self) -> Result<ChainTrust, ChainFault> {
        let now = seconds_now();
        match self.verdict {
            Ok(trust) if now <= self.period.not_after => Ok(trust),
            _ => self.chain.verify(now),
        }
    }

    /// Returns why this certificate must not replace `previous`, or `None` if it may.
    fn reason_to_reject(&self, previous: &Self) -> Option<String> {
        let previous_verdict = previous.verdict_now();
        let trust = match &self.verdict {
            Ok(trust) => *trust,
            // Clients that tolerate the previous certificate's fault still need renewals.
            Err(_) if self.verdict == previous_verdict => return None,
            Err(fault) => return Some(format!("{fault}; replace the file")),
        };

        // A certificate without faults is always better than a faulty one.
        let Ok(previous_trust) = previous_verdict else { return None };

        if trust == ChainTrust::UnknownAlgorithm && previous_trust != ChainTrust::UnknownAlgorithm {
            let reason = "uses a signature algorithm that some clients reject, including kvstore's; \
                sign it with SHA-256 or SHA-384, or restart the server to use it anyway";
            return Some(reason.to_owned());
        }

        let has_known_ca = trust == ChainTrust::KnownCa;
        let had_known_ca = previous_trust == ChainTrust::KnownCa;
        let was_better = had_known_ca || self.chain.is_less_complete_than(&previous.chain);
        if !has_known_ca && was_better {
            return Some(format!(
                "has the unknown issuer {}; append the missing intermediate certificates, or if \
                 the CA has changed, add it to --ca-file or restart the server",
                self.chain.required_ca()
            ));
        }

        let name = self.chain.lost_name(&previous.chain)?;
        Some(format!(
            "is no longer valid for {name}; add that name, or restart the server if no client uses it"
        ))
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

fn read_chain(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let file_name = path.display();
    let pem = kvstore_tls::read_pem(path)
        .map_err(|error| format!("cannot read the certificate {file_name}: {error}"))?;
    let chain: Vec<_> =
        CertificateDer::pem_slice_iter(&pem).collect::<Result<_, _>>().map_err(|error| {
            format!("the certificate in {file_name} is invalid: {}", describe_pem_error(&error))
        })?;

    if chain.is_empty() {
        return Err(format!(
            "{file_name} contains no certificate; use a PEM file with the line -----BEGIN \
             CERTIFICATE-----"
        ));
    }
    Ok(chain)
}

fn read_key(path: &Path) -> Result<PrivateKeyDer<'static>, String> {
    let file_name = path.display();
    let pem = kvstore_tls::read_pem(path)
        .map_err(|error| format!("cannot read the key {file_name}: {error}"))?;

    PrivateKeyDer::from_pem_slice(&pem).map_err(|error| {
        if is_encrypted(&pem) {
            format!(
                "the key in {file_name} is protected by a passphrase; remove the passphrase, for \
                 example with `openssl pkey -in {file_name} -out new.pem`"
            )
        } else if matches!(error, PemError::NoItemsFound) {
            format!(
                "{file_name} contains no key; use a PEM file with the line -----BEGIN PRIVATE \
                 KEY-----"
            )
        } else {
            format!("the key in {file_name} is invalid: {}", describe_pem_error(&error))
        }
    })
}

fn is_encrypted(pem: &[u8]) -> bool {
    let text = String::from_utf8_lossy(pem);
    text.contains("-----BEGIN ENCRYPTED PRIVATE KEY-----")
        || text.contains("Proc-Type: 4,ENCRYPTED")
}

/// Describes a PEM error. The library's own messages print the offending line as a list of byte
/// values.
fn describe_pem_error(error: &PemError) -> String {
    match error {
        PemError::MissingSectionEnd { .. } => {
            "the file is truncated before the -----END line".to_owned()
        }
        PemError::IllegalSectionStart { .. } => "a -----BEGIN line is malformed".to_owned(),
        error => error.to_string(),
    }
}

/// Returns the current time as a Unix timestamp.
pub(super) fn seconds_now() -> u64 {
    SystemClock::default().wall().whole_seconds().try_into().unwrap_or_default()
}
