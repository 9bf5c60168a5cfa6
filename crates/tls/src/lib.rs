//! Shared TLS client code for connections to PostgreSQL, Redis and other kvstore servers. It loads
//! the trusted CA certificates and explains certificate errors. `ring` is the only cryptography
//! provider that is compiled in.

mod any_certificate;
mod any_name;
mod errors;
mod pinned_certificate;
mod policy;
mod verifier;

use std::{io, path::Path, sync::Arc};

use rustls::{
    RootCertStore,
    crypto::{CryptoProvider, ring},
    pki_types::{CertificateDer, pem::PemObject},
};

pub use any_certificate::any_certificate_verifier;
pub use any_name::any_name_verifier;
pub use errors::{explain_error, tls_error};
pub use pinned_certificate::{config as known_certificate_config, unverified as unverified_config};
pub use verifier::{TrustSource, client_config, config_without_roots, verifier};

/// Returns the cryptography provider.
#[must_use]
pub fn provider() -> Arc<CryptoProvider> {
    #[expect(deprecated, reason = "it only lacks post-quantum key exchange")]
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
