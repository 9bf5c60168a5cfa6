//! Checks the server's TLS certificate.

use super::diagnosis::Diagnosis;
use crate::{
    serve::tls::{CertificateFiles, CertificateValidity, TlsIdentity},
    settings::ServerSettings,
};

const CHECK: &str = "tls";

/// Returns `None` if no certificate is configured.
pub(super) fn diagnose(settings: &ServerSettings) -> Option<Diagnosis> {
    let (certificate, key) = settings.tls.certificate()?;
    let path = certificate.display();
    let files = CertificateFiles::new(certificate, key).with_ca_file(settings.tls.ca_file());
    let identity = match TlsIdentity::read(files) {
        Ok(identity) => identity,
        Err(reason) => {
            let advice = "specify a certificate with --tls-cert, and its key with --tls-key";
            return Some(Diagnosis::problem(CHECK, reason, advice));
        }
    };

    Some(match identity.remaining() {
        CertificateValidity::Unusable { reason } => Diagnosis::problem(
            CHECK,
            format!("the certificate {path} {reason}"),
            "renew the certificate",
        ),
        CertificateValidity::ExpiringSoon { days } => Diagnosis::warning(
            CHECK,
            format!("the certificate {path} expires in {days} days"),
            "renew the certificate",
        ),
        CertificateValidity::Valid { days } => {
            let detail =
                format!("the certificate {path} matches its key and is valid for {days} days");
            diagnose_issuer(&identity, detail)
        }
    })
}

/// Checks the issuer of an otherwise valid certificate, which `detail` describes.
fn diagnose_issuer(identity: &TlsIdentity, detail: String) -> Diagnosis {
    match identity.unknown_ca() {
        Some(issuer) => Diagnosis::warning(
            CHECK,
            format!("{detail}, but this machine cannot verify its issuer, {issuer}"),
            "append any intermediate certificates to the file, or name your CA with --ca-file",
        ),
        None => Diagnosis::ok(CHECK, detail),
    }
}
