//! Finds the TLS error behind a failed connection, and explains how to fix it.

use std::{error::Error, io, sync::Arc};

use rustls::{CertificateError, InvalidMessage, OtherError};

/// Returns the TLS error in the source chain of `error`, if there is one.
#[must_use]
pub fn tls_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
    let mut cause = Some(error);
    while let Some(error) = cause {
        if let Some(fault) = error.downcast_ref::<rustls::Error>() {
            return Some(fault);
        }

        // The redis crate wraps its error sources in an `Arc`.
        if let Some(shared) = error.downcast_ref::<Arc<dyn Error + Send + Sync>>() {
            return tls_error(&**shared);
        }

        // `io::Error::source` skips the wrapped error, so it must be unwrapped explicitly. It may
        // be another I/O error.
        if let Some(inner) = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
            return tls_error(inner);
        }

        cause = error.source();
    }
    None
}

/// Explains a TLS error and how to fix it. `server` describes the server, and `ca_setting` is the
/// name of the setting for CA certificates.
#[must_use]
pub fn explain_error(tls_error: &rustls::Error, server: &str, ca_setting: &str) -> String {
    match tls_error {
        rustls::Error::InvalidCertificate(error) => {
            match describe_certificate_error(error, ca_setting) {
                Some(problem) => format!("the certificate of {server} {problem}"),
                None => format!("the TLS connection to {server} failed: {tls_error}"),
            }
        }
        rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            format!("{server} does not use TLS on this port")
        }
        _ => format!("the TLS connection to {server} failed: {tls_error}"),
    }
}

/// Completes a sentence about a certificate. Returns `None` for an error without an explanation.
fn describe_certificate_error(error: &CertificateError, ca_setting: &str) -> Option<String> {
    Some(match error {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            format!("is not signed by a trusted CA; provide the CA certificate as {ca_setting}")
        }
        CertificateError::NotValidForNameContext { presented, .. } if presented.is_empty() => {
            "has no subjectAltName, which is required for host name verification; issue a \
             certificate that has one"
                .to_owned()
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            "does not match the host name that was used to connect".to_owned()
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "has expired".to_owned()
        }
        CertificateError::Other(OtherError(cause)) => describe_webpki_error(&cause.to_string()),
        _ => return None,
    })
}

/// Completes a sentence about a certificate. `name` is the name of a webpki error, which rustls
/// passes through.
fn describe_webpki_error(name: &str) -> String {
    match name {
        "UnsupportedCertVersion" => {
            "uses X.509 version 1, which cannot be verified; issue a version 3 certificate, for \
             example with `openssl req -x509 -addext subjectAltName=DNS:name`"
                .to_owned()
        }
        "CaUsedAsEndEntity" => "is marked as a CA certificate (CA:TRUE); issue it with `-addext \
             basicConstraints=critical,CA:FALSE`"
            .to_owned(),
        other => format!("was rejected: {other}"),
    }
}
