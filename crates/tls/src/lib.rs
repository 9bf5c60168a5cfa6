//! What TLS to other servers has in common, be they PostgreSQL, Redis or a kvstore: which authorities are trusted, and what a refused
//! certificate means. The cryptography is that of ring; no other provider is compiled in.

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

/// The one provider.
#[must_use]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

/// The authorities whose certificates are in a PEM file.
///
/// # Errors
/// One sentence that names the file.
pub fn load_roots_from_file(path: &Path) -> Result<RootCertStore, String> {
    build_root_store(&load_certificates(path)?, path)
}

/// A PEM file with the certificates of authorities, which can be used.
///
/// # Errors
/// As for [`load_roots_from_file`].
pub fn read_ca_pem(path: &Path) -> Result<Vec<u8>, String> {
    load_roots_from_file(path)?;
    read_pem(path).map_err(|error| load_error(path, &error))
}

/// A PEM file without the byte order marks of the files that it was joined from: each would hide the line `-----BEGIN` behind it.
///
/// # Errors
/// It can't be read.
pub fn read_pem(path: &Path) -> io::Result<Vec<u8>> {
    Ok(String::from_utf8_lossy(&std::fs::read(path)?).replace('\u{feff}', "").into_bytes())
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
    if roots.is_empty() { Err(load_error(path, &"the file holds none")) } else { Ok(roots) }
}

fn load_error(path: &Path, reason: &dyn std::fmt::Display) -> String {
    format!("the certificates in {} can't be used: {reason}", path.display())
}

/// The authorities that this machine trusts.
///
/// # Errors
/// There is none.
pub fn load_system_roots() -> Result<RootCertStore, String> {
    let found = rustls_native_certs::load_native_certs();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(found.certs);
    if roots.is_empty() {
        let reason = found.errors.first().map_or_else(|| "it has none".into(), ToString::to_string);
        return Err(format!(
            "no authority is trusted by this machine ({reason}); install ca-certificates, or name a file with certificates"
        ));
    }
    Ok(roots)
}

/// What TLS itself found wrong, if that is the cause of an error.
#[must_use]
pub fn tls_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
    let mut cause = Some(error);
    while let Some(error) = cause {
        if let Some(fault) = error.downcast_ref::<rustls::Error>() {
            return Some(fault);
        }
        // The redis crate shares its causes.
        if let Some(shared) = error.downcast_ref::<Arc<dyn Error + Send + Sync>>() {
            return tls_error(&**shared);
        }
        // What an I/O error holds is not its source, but its source's source is that one's. It may hold another I/O error.
        if let Some(inner) = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
            return tls_error(inner);
        }
        cause = error.source();
    }
    None
}

/// Says what is wrong with the certificate of a server, and what to give.
#[must_use]
pub fn explain_error(tls_error: &rustls::Error, server: &str, roots: &str) -> String {
    match tls_error {
        rustls::Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        ) => {
            format!(
                "the certificate of {server} is of no authority that is trusted here; give the authority's certificate as {roots}"
            )
        }
        rustls::Error::InvalidCertificate(CertificateError::NotValidForNameContext {
            presented,
            ..
        }) if presented.is_empty() => {
            format!(
                "the certificate of {server} has no subjectAltName, the one place where names are looked for; make one that has"
            )
        }
        rustls::Error::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
        ) => {
            format!(
                "the certificate of {server} is for another name than the one that it is reached by"
            )
        }
        rustls::Error::InvalidCertificate(
            CertificateError::Expired | CertificateError::ExpiredContext { .. },
        ) => {
            format!("the certificate of {server} has expired")
        }
        rustls::Error::InvalidCertificate(CertificateError::Other(OtherError(cause))) => {
            match &*cause.to_string() {
                // The names of errors of webpki, which rustls passes on.
                "UnsupportedCertVersion" => format!(
                    "the certificate of {server} is of X.509 version 1, which can't be checked; make one of version 3, as `openssl req -x509 -addext subjectAltName=DNS:name` does"
                ),
                "CaUsedAsEndEntity" => format!(
                    "the certificate of {server} says that it is an authority's (CA:TRUE); make it with `-addext basicConstraints=critical,CA:FALSE`"
                ),
                other => format!("the certificate of {server} is refused: {other}"),
            }
        }
        rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            format!("{server} speaks no TLS there")
        }
        tls_error => format!("TLS with {server} fails: {tls_error}"),
    }
}
