//! A TLS verifier that accepts any certificate, for the libpq modes that do not verify it. This
//! protects against eavesdropping, but not against server impersonation.
//!
//! The server must still prove that it has the certificate's private key, because channel binding
//! depends on that. Only the public key is read from the certificate. This also supports X.509
//! version 1 certificates, which rustls rejects but which the instructions in the PostgreSQL manual
//! produce.

use std::sync::Arc;

use rustls::{
    CertificateError, DigitallySignedStruct, Error, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::{CryptoProvider, verify_tls13_signature_with_raw_key},
    pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime},
};
use x509_cert::{
    Certificate,
    der::{Decode, Encode},
    spki::SubjectPublicKeyInfoOwned,
};

use crate::provider;

/// The tag and the length that precede the content of a short DER element.
const DER_HEADER_BYTES: usize = 2;

/// Returns a verifier that accepts any certificate.
///
/// It checks handshake signatures itself, because the checks that the other verifiers share (in
/// `policy.rs`) reject X.509 version 1 certificates.
#[must_use]
pub fn any_certificate_verifier() -> Arc<dyn ServerCertVerifier> {
    Arc::new(AcceptAnyCertificate(provider()))
}

#[derive(Debug)]
struct AcceptAnyCertificate(Arc<CryptoProvider>);

fn public_key(certificate: &CertificateDer<'_>) -> Result<SubjectPublicKeyInfoOwned, Error> {
    let parsed = Certificate::from_der(certificate).map_err(|_| CertificateError::BadEncoding)?;
    Ok(parsed.tbs_certificate().subject_public_key_info().clone())
}

impl ServerCertVerifier for AcceptAnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = public_key(certificate)?;
        let key_algorithm = key.algorithm.to_der().map_err(|_| CertificateError::BadEncoding)?;

        // rustls identifies a key algorithm by the content of its DER sequence, without the header.
        let key_algorithm_id = key_algorithm.get(DER_HEADER_BYTES..);

        // In TLS 1.2, a signature scheme can stand for several algorithms, such as one per curve.
        let schemes = self.0.signature_verification_algorithms.mapping.iter();
        let algorithm = schemes
            .filter(|(scheme, _)| *scheme == signed.scheme)
            .flat_map(|(_, algorithms)| *algorithms)
            .find(|algorithm| key_algorithm_id == Some(algorithm.public_key_alg_id().as_ref()))
            .ok_or(CertificateError::BadSignature)?;

        algorithm
            .verify_signature(key.subject_public_key.raw_bytes(), message, signed.signature())
            .map_err(|_| CertificateError::BadSignature)?;
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let der = public_key(certificate)?.to_der().map_err(|_| CertificateError::BadEncoding)?;
        let key = SubjectPublicKeyInfoDer::from(der);

        verify_tls13_signature_with_raw_key(
            message,
            &key,
            signed,
            &self.0.signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}
