//! TLS settings for a server on the same machine, whose certificate may not cover the address that
//! the client uses. The certificate is either pinned from a file or not verified at all.

use std::{path::Path, sync::Arc};

use rustls::{
    CertificateError, ClientConfig, Error,
    client::danger::{ServerCertVerified, ServerCertVerifier},
    pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject},
};

use crate::{
    policy::{CertificatePolicy, with_policy},
    provider, read_pem,
    verifier::{TrustSource, client_config, verifier},
};

/// Returns a TLS configuration that trusts the first certificate in `path` and any certificate
/// issued by a CA in `ca_file`. If `path` is unusable but there is a `ca_file`, only the CAs are
/// trusted.
pub fn config(path: &Path, ca_file: Option<&Path>) -> Result<ClientConfig, String> {
    let pem = read_pem(path).map_err(|error| error.to_string());
    let certificate =
        pem.and_then(|pem| CertificateDer::from_pem_slice(&pem).map_err(|error| error.to_string()));

    let ca_trust = ca_file.map(TrustSource::File);
    match certificate {
        Ok(pinned) => {
            let ca_verifier = ca_trust.map(verifier).transpose()?;
            config_accepting(AcceptedCertificates::Pinned { pinned, ca_verifier })
        }
        Err(error) => match ca_trust {
            Some(trust) => client_config(trust),
            None => Err(format!("cannot use the certificate {}: {error}", path.display())),
        },
    }
}

/// Returns a TLS configuration that accepts any certificate. Never send secrets over such a
/// connection.
pub fn unverified() -> Result<ClientConfig, String> {
    config_accepting(AcceptedCertificates::Any)
}

fn config_accepting(accepted: AcceptedCertificates) -> Result<ClientConfig, String> {
    let builder =
        ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| format!("cannot set up TLS: {error}"))?;
    Ok(builder
        .dangerous()
        .with_custom_certificate_verifier(with_policy(LocalServerVerifier { accepted }))
        .with_no_client_auth())
}

#[derive(Debug)]
enum AcceptedCertificates {
    Pinned {
        pinned: CertificateDer<'static>,
        /// Verifies any certificate other than the pinned one.
        ca_verifier: Option<Arc<dyn ServerCertVerifier>>,
    },
    Any,
}

#[derive(Debug)]
struct LocalServerVerifier {
    accepted: AcceptedCertificates,
}

impl CertificatePolicy for LocalServerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match &self.accepted {
            AcceptedCertificates::Any => Ok(ServerCertVerified::assertion()),
            AcceptedCertificates::Pinned { pinned, ca_verifier } => {
                if certificate == pinned {
                    return Ok(ServerCertVerified::assertion());
                }
                let ca_verifier = ca_verifier.as_ref().ok_or(CertificateError::UnknownIssuer)?;
                ca_verifier.verify_server_cert(certificate, intermediates, name, ocsp, now)
            }
        }
    }
}
