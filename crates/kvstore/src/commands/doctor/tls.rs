//! Checks the server's TLS certificate.

use super::diagnosis::Diagnosis;
use crate::{
    serve::tls::{CertificateValidity, TlsIdentity},
    settings::ServerSettings,
};

const CHECK: &str = "tls";

/// Returns `None` if no certificate is configured.
pub(super) fn diagnose(settings: &ServerSettings) -> Option<Diagnosis> {
    let (certificate, key) = settings.certificate()?;
    let path = certificate.display();
    Some(match TlsIdentity::read(certificate, key).map(|identity| identity.remaining()) {
        Err(reason) => Diagnosis::problem(
            CHECK,
            reason,
            "specify a certificate with --tls-cert, and its key with --tls-key",
        ),
        Ok(CertificateValidity::Expired) => Diagnosis::problem(
            CHECK,
            format!("the certificate {path} has expired"),
            "renew the certificate",
        ),
        Ok(CertificateValidity::ExpiringSoon { days }) => Diagnosis::warning(
            CHECK,
            format!("the certificate {path} expires in {days} days"),
            "renew the certificate",
        ),
        Ok(CertificateValidity::Valid { days }) => Diagnosis::ok(
            CHECK,
            format!("the certificate {path} matches its key and is valid for {days} days"),
        ),
    })
}
