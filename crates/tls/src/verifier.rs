//! Verifies server certificates in the same way as curl and libpq. A certificate is trusted if a
//! trusted CA signed it, or if the certificate itself is in the trusted file.
//!
//! The second rule supports the certificates that `openssl req -x509` creates. They are
//! self-signed, are marked as CA certificates, and usually have their name only in the subject.
//! WebPKI rejects them as server certificates.

use std::{path::Path, sync::Arc};

use rustls::{
    CertificateError, ClientConfig, Error, RootCertStore,
    client::{
        WebPkiServerVerifier,
        danger::{ServerCertVerified, ServerCertVerifier},
        verify_server_name,
    },
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
};
use x509_cert::{
    Certificate,
    der::{Decode, oid::db::rfc4519::COMMON_NAME},
};

use crate::{
    build_root_store, load_certificates, load_system_roots,
    policy::{CertificatePolicy, with_policy},
    provider,
};

/// The source of trusted certificates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TrustSource<'a> {
    /// The operating system's CA certificates.
    System,
    /// The certificates in a PEM file, and all certificates that they have signed.
    File(&'a Path),
    /// Both the operating system's CA certificates and those in a PEM file.
    SystemAndFile(&'a Path),
}

/// Builds the TLS configuration for connecting to a server.
///
/// # Errors
/// Returns a message if the trusted certificates cannot be loaded.
pub fn client_config(trust: TrustSource<'_>) -> Result<ClientConfig, String> {
    let builder =
        ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| format!("cannot initialize TLS: {error}"))?;
    Ok(builder.dangerous().with_custom_certificate_verifier(verifier(trust)?).with_no_client_auth())
}

/// Builds a TLS configuration that trusts no server. It is for HTTP clients that require a TLS
/// configuration even for plain HTTP. It loads no CA certificates, because the machine may not have
/// any.
pub fn config_without_roots() -> Result<ClientConfig, String> {
    let builder =
        ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| format!("cannot initialize TLS: {error}"))?;
    Ok(builder.with_root_certificates(RootCertStore::empty()).with_no_client_auth())
}

/// Builds the certificate verifier that [`client_config`] uses.
///
/// # Errors
/// Returns a message if the trusted certificates cannot be loaded.
pub fn verifier(trust: TrustSource<'_>) -> Result<Arc<dyn ServerCertVerifier>, String> {
    let (trusted, roots) = match trust {
        TrustSource::System => (Vec::new(), load_system_roots()?),
        TrustSource::File(path) => load_file(path)?,
        TrustSource::SystemAndFile(path) => {
            let (trusted, mut store) = load_file(path)?;
            // The file is sufficient even if the system has no CA certificates.
            if let Ok(system) = load_system_roots() {
                store.roots.extend(system.roots);
            }
            (trusted, store)
        }
    };

    let webpki = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider()).build();
    let webpki = webpki.map_err(|error| format!("cannot use the trusted certificates: {error}"))?;
    Ok(with_policy(CertificateVerifier { webpki, trusted }))
}

/// Returns the certificates in a PEM file, and a store that contains them.
fn load_file(path: &Path) -> Result<(Vec<CertificateDer<'static>>, RootCertStore), String> {
    let certificates = load_certificates(path)?;
    let store = build_root_store(&certificates, path)?;
    Ok((certificates, store))
}

#[derive(Debug)]
struct CertificateVerifier {
    webpki: Arc<WebPkiServerVerifier>,
    /// The certificates from the trusted file, which a server may also present as its own.
    trusted: Vec<CertificateDer<'static>>,
}

impl CertificatePolicy for CertificateVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let rejection = match self.webpki.verify_server_cert(certificate, chain, name, ocsp, now) {
            Err(Error::InvalidCertificate(rejection)) => rejection,
            verified => return verified,
        };

        if is_typical_of_self_signed(&rejection) && self.trusted.contains(certificate) {
            return verify_name(certificate, name);
        }
        if is_marked_as_ca(&rejection) {
            // The certificate is also untrusted, which is the more important problem.
            return Err(CertificateError::UnknownIssuer.into());
        }
        Err(rejection.into())
    }
}

/// Returns whether WebPKI may reject a good self-signed certificate for this reason. It checks the
/// validity period first, so each of these errors implies that the certificate has not expired.
const fn is_typical_of_self_signed(rejection: &CertificateError) -> bool {
    matches!(
        rejection,
        CertificateError::UnknownIssuer
            | CertificateError::Other(_)
            | CertificateError::NotValidForNameContext { .. }
    )
}

/// Returns whether WebPKI rejected a server certificate because it is marked as a CA certificate.
fn is_marked_as_ca(rejection: &CertificateError) -> bool {
    // rustls has no variant for this error, so it can only be recognized by its name.
    let CertificateError::Other(error) = rejection else { return false };
    format!("{error:?}").contains("CaUsedAsEndEntity")
}

/// Checks that a certificate is valid for `name`. It uses the subject alternative names, or the
/// common name if there are none.
fn verify_name(
    certificate: &CertificateDer<'_>,
    name: &ServerName<'_>,
) -> Result<ServerCertVerified, Error> {
    match verify_server_name(&ParsedCertificate::try_from(certificate)?, name) {
        Ok(()) => Ok(ServerCertVerified::assertion()),
        // No presented names means that the certificate has no subject alternative names.
        Err(Error::InvalidCertificate(CertificateError::NotValidForNameContext {
            expected,
            presented,
        })) if presented.is_empty() => verify_common_name(certificate, expected),
        Err(error) => Err(error),
    }
}

/// Returns the last common name of the subject, which is the most specific one.
fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    let parsed = Certificate::from_der(certificate).ok()?;
    let attributes = parsed.tbs_certificate().subject().iter();
    let name = attributes.filter(|attribute| attribute.oid == COMMON_NAME).last()?;
    String::from_utf8(name.value.value().to_vec()).ok()
}

fn verify_common_name(
    certificate: &CertificateDer<'_>,
    expected: ServerName<'static>,
) -> Result<ServerCertVerified, Error> {
    let common = common_name(certificate);
    if common.as_ref().is_some_and(|common| common.eq_ignore_ascii_case(&expected.to_str())) {
        return Ok(ServerCertVerified::assertion());
    }

    let presented = common.into_iter().collect();
    Err(CertificateError::NotValidForNameContext { expected, presented }.into())
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair, date_time_ymd};
    use tempfile::TempDir;

    use super::*;

    /// Creates a certificate like those from `openssl req -x509`, and a directory that contains it.
    fn self_signed(name: &str, expiry_year: i32) -> (CertificateDer<'static>, TempDir) {
        let mut parameters = CertificateParams::new(Vec::new()).expect("no alternative names");
        parameters.distinguished_name.push(DnType::OrganizationName, "o".repeat(200));
        parameters.distinguished_name.push(DnType::CommonName, name);
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        parameters.not_after = date_time_ymd(expiry_year, 1, 1);
        let certificate =
            parameters.self_signed(&KeyPair::generate().expect("a key")).expect("a certificate");
        let directory = TempDir::new().expect("a directory");
        std::fs::write(directory.path().join("cert.pem"), certificate.pem()).expect("a file");
        (certificate.der().clone(), directory)
    }

    fn verified(
        certificate: &CertificateDer<'_>,
        trusted: &TempDir,
        name: &str,
    ) -> Result<(), CertificateError> {
        let name = ServerName::try_from(name).expect("a name");
        for trust in [
            TrustSource::File(&trusted.path().join("cert.pem")),
            TrustSource::SystemAndFile(&trusted.path().join("cert.pem")),
        ] {
            match verifier(trust).expect("certificates").verify_server_cert(
                certificate,
                &[],
                &name,
                &[],
                UnixTime::now(),
            ) {
                Ok(_) => {}
                Err(Error::InvalidCertificate(rejection)) => return Err(rejection),
                Err(other) => panic!("{other}"),
            }
        }
        Ok(())
    }

    #[test]
    fn trusted_self_signed_certificate_needs_valid_name_and_dates() {
        let (certificate, file) = self_signed("kv.example.org", 4096);
        assert_eq!(verified(&certificate, &file, "KV.example.org"), Ok(()));
        for name in ["example.org", "a.kv.example.org", "127.0.0.1"] {
            assert!(
                matches!(
                    verified(&certificate, &file, name),
                    Err(CertificateError::NotValidForNameContext { .. })
                ),
                "{name}"
            );
        }
        let (by_address, ca_file) = self_signed("127.0.0.1", 4096);
        assert_eq!(verified(&by_address, &ca_file, "127.0.0.1"), Ok(()));
        let (expired, ca_file) = self_signed("kv.example.org", 2001);
        assert!(matches!(
            verified(&expired, &ca_file, "kv.example.org"),
            Err(CertificateError::ExpiredContext { .. })
        ));
        let (_, other_file) = self_signed("kv.example.org", 4096);
        assert_eq!(
            verified(&certificate, &other_file, "kv.example.org"),
            Err(CertificateError::UnknownIssuer)
        );
    }
}
