//! Shared TLS client code for connections to PostgreSQL, Redis and other kvstore servers. It loads
//! the trusted CA certificates and explains certificate errors. `ring` is the only cryptography
//! provider that is compiled in.

mod any_certificate;
mod any_name;
mod pinned_certificate;
mod policy;
mod subject;
mod verifier;

use std::{error::Error, io, path::Path, sync::Arc};

use rustls::{
    CertificateError, InvalidMessage, OtherError, RootCertStore,
    crypto::{CryptoProvider, ring},
    pki_types::{CertificateDer, pem::PemObject},
};

pub use any_certificate::any_certificate_verifier;
pub use any_name::any_name_verifier;
pub use pinned_certificate::{config as known_certificate_config, unverified as unverified_config};
pub use verifier::{TrustSource, client_config, config_without_roots, verifier};

/// Returns the cryptography provider.
#[must_use]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

/// Loads the CA certificates from a PEM file.
///
/// # Errors
/// Returns a message that includes the file's path.
pub fn load_roots_from_file(path: &Path) -> Result<RootCertStore, String> {
    build_root_store(&load_certificates(path)?, path)
}

/// Reads a PEM file after checking that it contains valid CA certificates.
///
/// # Errors
/// Fails for the same reasons as [`load_roots_from_file`].
pub fn read_ca_pem(path: &Path) -> Result<Vec<u8>, String> {
    load_roots_from_file(path)?;
    read_pem(path).map_err(|error| load_error(path, &error))
}

/// Reads a PEM file and removes all byte order marks. A concatenated file can contain several, and
/// each would hide the `-----BEGIN` line that follows it.
///
/// # Errors
/// Fails if the file cannot be read.
pub fn read_pem(path: &Path) -> io::Result<Vec<u8>> {
    Ok(kvstore_text::read_text_lossy(path)?.replace('\u{feff}', "").into_bytes())
}

fn load_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let pem = read_pem(path).map_err(|error| load_error(path, &error))?;
    CertificateDer::pem_slice_iter(&pem)
        .collect::<Result<_, _>>()
        .map_err(|error| load_error(path, &error))
}

fn build_root_store(
    certificates: &[CertificateDer<'static>],
    path: &Path,
) -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates {
        roots.add(certificate.clone()).map_err(|error| load_error(path, &error))?;
    }

    if roots.is_empty() {
        Err(load_error(path, &"the file contains no certificates"))
    } else {
        Ok(roots)
    }
}

fn load_error(path: &Path, reason: &dyn std::fmt::Display) -> String {
    format!("cannot load the certificates in {}: {reason}", path.display())
}

/// Loads the CA certificates that the operating system trusts, or those in `SSL_CERT_FILE` if that
/// variable is set.
///
/// # Errors
/// Fails if there are none.
pub fn load_system_roots() -> Result<RootCertStore, String> {
    let found = rustls_native_certs::load_native_certs();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(found.certs);

    if roots.is_empty() {
        let reason = found
            .errors
            .first()
            .map_or_else(|| "the system's certificate store is empty".into(), ToString::to_string);
        return Err(format!(
            "no trusted CA certificates were found on this machine ({reason}); install \
             ca-certificates, or specify a file with CA certificates"
        ));
    }
    Ok(roots)
}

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
