//! The server beside the client, which is reached by an address that its certificate may not have: it is known by its file, or not at all.

use std::{path::Path, sync::Arc};

use rustls::{
    CertificateError, ClientConfig, Error,
    client::danger::{ServerCertVerified, ServerCertVerifier},
    pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject},
};

use crate::{
    policy::{CertificatePolicy, with_policy},
    provider, read_pem,
    verifier::{Trust, client_config, verifier},
};

/// Settings that take the first certificate in a file, and those that `ca_file` vouches for.
pub fn config(path: &Path, ca_file: Option<&Path>) -> Result<ClientConfig, String> {
    let pem = read_pem(path).map_err(|error| error.to_string());
    let certificate =
        pem.and_then(|pem| CertificateDer::from_pem_slice(&pem).map_err(|error| error.to_string()));
    match (certificate, ca_file.map(Trust::File)) {
        (Ok(certificate), trust) => {
            of(Accepted::Known(certificate, trust.map(verifier).transpose()?))
        }
        (Err(_), Some(trust)) => client_config(trust),
        (Err(error), None) => {
            Err(format!("the certificate {} can't be used: {error}", path.display()))
        }
    }
}

/// Settings that take any certificate. Nothing secret may be sent with them.
pub fn unverified() -> Result<ClientConfig, String> {
    of(Accepted::Any)
}

fn of(accepted: Accepted) -> Result<ClientConfig, String> {
    let builder =
        ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| format!("TLS can't be set up: {error}"))?;
    Ok(builder
        .dangerous()
        .with_custom_certificate_verifier(with_policy(BesideVerifier { accepted }))
        .with_no_client_auth())
}

#[derive(Debug)]
enum Accepted {
    Known(CertificateDer<'static>, Option<Arc<dyn ServerCertVerifier>>),
    Any,
}

#[derive(Debug)]
struct BesideVerifier {
    accepted: Accepted,
}

impl CertificatePolicy for BesideVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match &self.accepted {
            Accepted::Any => Ok(ServerCertVerified::assertion()),
            Accepted::Known(known, _) if certificate == known => {
                Ok(ServerCertVerified::assertion())
            }
            Accepted::Known(_, Some(authorities)) => {
                authorities.verify_server_cert(certificate, intermediates, name, ocsp, now)
            }
            Accepted::Known(_, None) => Err(CertificateError::UnknownIssuer.into()),
        }
    }
}
