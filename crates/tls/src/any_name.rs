//! Verifies a certificate's chain but not its host name, as libpq's `sslmode=verify-ca` does.

use std::sync::Arc;

use rustls::{
    CertificateError, Error,
    client::{
        WebPkiServerVerifier,
        danger::{ServerCertVerified, ServerCertVerifier},
    },
    pki_types::{CertificateDer, ServerName, UnixTime},
};

use crate::policy::{CertificatePolicy, with_policy};

/// Returns a verifier that accepts the same certificates as `ca_verifier`, for any host name.
#[must_use]
pub fn any_name_verifier(ca_verifier: Arc<WebPkiServerVerifier>) -> Arc<dyn ServerCertVerifier> {
    with_policy(IgnoreHostName(ca_verifier))
}

/// A verifier that ignores host name mismatches. The name is checked last, so a certificate that
/// also has another problem is still rejected.
#[derive(Debug)]
struct IgnoreHostName(Arc<WebPkiServerVerifier>);

impl CertificatePolicy for IgnoreHostName {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self.0.verify_server_cert(certificate, chain, name, ocsp, now) {
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => Ok(ServerCertVerified::assertion()),
            verified => verified,
        }
    }
}
