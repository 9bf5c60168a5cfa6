//! Verifying a server's certificate, as curl and libpq do it: by authorities, or by the certificate itself where that is in the trusted file.
//!
//! `openssl req -x509` makes such a certificate: signed by itself, marked as an authority, and mostly with its name in the subject alone.
//! WebPKI refuses it as a server's.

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

use crate::{
    certificates_of_file,
    policy::{CertificatePolicy, with_policy},
    provider, roots_of, roots_of_system,
    subject::common_name,
};

/// Whose certificates are trusted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trust<'a> {
    /// Those of the authorities of this machine.
    System,
    /// Those in a PEM file, and those of the authorities in it.
    File(&'a Path),
    /// Both.
    SystemAndFile(&'a Path),
}

/// The settings of TLS connections to a server.
///
/// # Errors
/// One sentence: the trusted certificates can't be used.
pub fn client_config(trust: Trust<'_>) -> Result<ClientConfig, String> {
    let builder =
        ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| format!("TLS can't be set up: {error}"))?;
    Ok(builder.dangerous().with_custom_certificate_verifier(verifier(trust)?).with_no_client_auth())
}

/// Settings that trust no server, for an HTTP client that needs some though it uses no TLS: a machine may have no certificates.
///
/// # Errors
/// One sentence.
pub fn config_without_authorities() -> Result<ClientConfig, String> {
    let builder =
        ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| format!("TLS can't be set up: {error}"))?;
    Ok(builder.with_root_certificates(RootCertStore::empty()).with_no_client_auth())
}

/// What verifies certificates in such settings.
///
/// # Errors
/// One sentence: the trusted certificates can't be used.
pub fn verifier(trust: Trust<'_>) -> Result<Arc<dyn ServerCertVerifier>, String> {
    let (trusted, roots) = match trust {
        Trust::System => (Vec::new(), roots_of_system()?),
        Trust::File(path) | Trust::SystemAndFile(path) => {
            let trusted = certificates_of_file(path)?;
            let mut roots = roots_of(&trusted, path)?;
            if matches!(trust, Trust::SystemAndFile(_)) {
                // A machine that trusts no authority still has the file.
                roots
                    .roots
                    .extend(roots_of_system().map(|system| system.roots).unwrap_or_default());
            }
            (trusted, roots)
        }
    };
    let by_authority =
        WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider()).build();
    let by_authority =
        by_authority.map_err(|error| format!("the trusted certificates can't be used: {error}"))?;
    Ok(with_policy(Verifier { by_authority, trusted }))
}

#[derive(Debug)]
struct Verifier {
    by_authority: Arc<WebPkiServerVerifier>,
    trusted: Vec<CertificateDer<'static>>,
}

impl CertificatePolicy for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let refused =
            match self.by_authority.verify_server_cert(certificate, chain, name, ocsp, now) {
                Err(Error::InvalidCertificate(refused)) => refused,
                verified => return verified,
            };
        // Times are looked at first, and the name last.
        match refused {
            CertificateError::UnknownIssuer
            | CertificateError::Other(_)
            | CertificateError::NotValidForNameContext { .. }
                if self.trusted.contains(certificate) =>
            {
                is_named(certificate, name)
            }
            // That it is an authority's matters less than that nobody trusts it.
            CertificateError::Other(error)
                if format!("{error:?}").contains("CaUsedAsEndEntity") =>
            {
                Err(CertificateError::UnknownIssuer.into())
            }
            refused => Err(refused.into()),
        }
    }
}

/// Whether a certificate is for this name: by its alternative names or, where it has none, by the common name of its subject.
fn is_named(
    certificate: &CertificateDer<'_>,
    name: &ServerName<'_>,
) -> Result<ServerCertVerified, Error> {
    match verify_server_name(&ParsedCertificate::try_from(certificate)?, name) {
        Err(Error::InvalidCertificate(CertificateError::NotValidForNameContext {
            expected,
            presented,
        })) if presented.is_empty() => match common_name(certificate) {
            Some(common) if common.eq_ignore_ascii_case(&name.to_str()) => {
                Ok(ServerCertVerified::assertion())
            }
            common => Err(CertificateError::NotValidForNameContext {
                expected,
                presented: common.into_iter().collect(),
            }
            .into()),
        },
        named => named.map(|()| ServerCertVerified::assertion()),
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair, date_time_ymd};
    use tempfile::TempDir;

    use super::*;

    /// A certificate as `openssl req -x509` makes it, and a file with it.
    fn self_signed(name: &str, ends_in: i32) -> (CertificateDer<'static>, TempDir) {
        let mut parameters = CertificateParams::new(Vec::new()).expect("no alternative names");
        parameters.distinguished_name.push(DnType::OrganizationName, "o".repeat(200));
        parameters.distinguished_name.push(DnType::CommonName, name);
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        parameters.not_after = date_time_ymd(ends_in, 1, 1);
        let certificate =
            parameters.self_signed(&KeyPair::generate().expect("a key")).expect("a certificate");
        let folder = TempDir::new().expect("a folder");
        std::fs::write(folder.path().join("cert.pem"), certificate.pem()).expect("a file");
        (certificate.der().clone(), folder)
    }

    fn verified(
        certificate: &CertificateDer<'_>,
        trusted: &TempDir,
        name: &str,
    ) -> Result<(), CertificateError> {
        let name = ServerName::try_from(name).expect("a name");
        for trust in [
            Trust::File(&trusted.path().join("cert.pem")),
            Trust::SystemAndFile(&trusted.path().join("cert.pem")),
        ] {
            match verifier(trust).expect("certificates").verify_server_cert(
                certificate,
                &[],
                &name,
                &[],
                UnixTime::now(),
            ) {
                Ok(_) => {}
                Err(Error::InvalidCertificate(refused)) => return Err(refused),
                Err(other) => panic!("{other}"),
            }
        }
        Ok(())
    }

    #[test]
    fn a_certificate_in_the_trusted_file_is_a_servers_by_its_name_and_in_its_time() {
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
        let (by_address, its_file) = self_signed("127.0.0.1", 4096);
        assert_eq!(verified(&by_address, &its_file, "127.0.0.1"), Ok(()));
        let (expired, its_file) = self_signed("kv.example.org", 2001);
        assert!(matches!(
            verified(&expired, &its_file, "kv.example.org"),
            Err(CertificateError::ExpiredContext { .. })
        ));
        let (_, other_file) = self_signed("kv.example.org", 4096);
        assert_eq!(
            verified(&certificate, &other_file, "kv.example.org"),
            Err(CertificateError::UnknownIssuer)
        );
    }
}
