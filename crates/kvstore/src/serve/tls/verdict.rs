//! The result of verifying a certificate chain, which is either a level of trust or a fault.

use rustls::{CertificateError, Error};

pub(super) type ChainVerdict = Result<ChainTrust, ChainFault>;

/// How far a chain without faults could be verified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ChainTrust {
    /// The chain leads to a certificate in `--ca-file` or in the system's store.
    KnownCa,
    /// The chain leads to a certificate in its own file.
    OwnFile,
    /// The issuer is nowhere to be found.
    Unverified,
    /// An issuer signs with an algorithm that rustls lacks, but that other clients may have.
    UnknownAlgorithm,
}

/// Why clients reject a chain. The text completes a sentence about the certificate.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum ChainFault {
    #[error("has expired")]
    Expired,
    #[error("is not valid yet")]
    NotValidYet,
    #[error("depends on an intermediate or CA certificate that has expired")]
    IssuerExpired { not_after: u64 },
    #[error("depends on an intermediate or CA certificate that is not valid yet")]
    IssuerNotValidYet,
    #[error("has a signature in its chain that does not match the issuer's key")]
    BadSignature,
    #[error("is not for servers, because its extended key usage lacks serverAuth")]
    NotForServers,
    #[error("is not for servers, because its key usage lacks digitalSignature")]
    CannotSign,
    #[error("depends on the CA certificate {0}, whose key usage lacks keyCertSign")]
    IssuerCannotSign(String),
    #[error("is marked as a CA certificate (CA:TRUE)")]
    MarkedAsCa,
    #[error("fails verification ({0})")]
    Other(String),
}

/// Separates faults of the chain from gaps in what this machine can verify. The caller has already
/// checked the leaf's dates, so an error about dates must concern an issuer.
pub(super) fn verdict_for_error(error: Error) -> ChainVerdict {
    let Error::InvalidCertificate(error) = error else {
        return Err(ChainFault::Other(error.to_string()));
    };

    match error {
        CertificateError::UnknownIssuer => Ok(ChainTrust::Unverified),
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            Ok(ChainTrust::UnknownAlgorithm)
        }
        CertificateError::ExpiredContext { not_after, .. } => {
            Err(ChainFault::IssuerExpired { not_after: not_after.as_secs() })
        }
        CertificateError::NotValidYetContext { .. } => Err(ChainFault::IssuerNotValidYet),
        CertificateError::Expired => Err(ChainFault::Other(
            "a certificate in its chain expires before it becomes valid".to_owned(),
        )),
        CertificateError::BadSignature => Err(ChainFault::BadSignature),
        CertificateError::Other(cause) => Err(ChainFault::Other(cause.to_string())),
        error => Err(ChainFault::Other(error.to_string())),
    }
}
