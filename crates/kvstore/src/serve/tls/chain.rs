//! Verifies the server's own certificate chain as a client would.
//!
//! Clients may trust a private CA that the server does not know, so an unknown CA is not an error.
//! A known CA is one in `--ca-file` or in the system's store. Without a known CA, the chain is
//! verified only up to the highest CA certificate in its own file.

use std::{sync::LazyLock, time::Duration};

use rustls::{
    Error, RootCertStore,
    client::verify_server_cert_signed_by_trust_anchor,
    pki_types::{CertificateDer, UnixTime},
    server::ParsedCertificate,
};

use super::{
    certificate::{ValidityPeriod, X509Certificate},
    verdict::{ChainFault, ChainTrust, ChainVerdict, verdict_for_error},
};

static SYSTEM_ROOTS: LazyLock<RootCertStore> =
    LazyLock::new(|| kvstore_tls::load_system_roots().unwrap_or_else(|_| RootCertStore::empty()));

/// The contents of a certificate file, and the CA certificates that were configured with it.
pub(super) struct CertificateChain {
    /// The server's own certificate, which is the first one in the file.
    leaf: X509Certificate,
    /// The remaining certificates in the file.
    bundled: Vec<X509Certificate>,
    /// The certificates in `--ca-file`.
    configured_cas: Vec<X509Certificate>,
}

impl CertificateChain {
    /// Only the first certificate must be well-formed, because clients may not need the rest.
    pub(super) fn parse(
        chain: &[CertificateDer<'static>],
        configured_cas: &[CertificateDer<'static>],
    ) -> Result<Self, String> {
        let (leaf, bundled) = chain.split_first().ok_or("the file contains no certificate")?;
        Ok(Self {
            leaf: X509Certificate::parse(leaf)?,
            bundled: bundled.iter().flat_map(X509Certificate::parse).collect(),
            configured_cas: configured_cas.iter().flat_map(X509Certificate::parse).collect(),
        })
    }

    /// Verifies the chain at a Unix time.
    pub(super) fn verify(&self, time: u64) -> ChainVerdict {
        self.leaf.check_as_server_certificate(time)?;
        if self.configured_cas.iter().any(|trusted| trusted.der == self.leaf.der) {
            return Ok(ChainTrust::KnownCa);
        }

        self.check_key_usage_of_issuers()?;

        let mut roots = SYSTEM_ROOTS.clone();
        add_roots_valid_at(&mut roots, self.configured_cas.iter(), time);
        if self.verify_against(&roots, time).is_ok() {
            return Ok(ChainTrust::KnownCa);
        }

        // Clients trust a self-signed certificate directly, even if it is marked as a CA.
        if self.leaf.is_self_signed() {
            return Ok(ChainTrust::OwnFile);
        }
        if self.leaf.is_ca() {
            return Err(ChainFault::MarkedAsCa);
        }

        // No known CA vouches for the chain, so verify it up to the highest CAs that its file has.
        let highest_cas = self.bundled.iter().filter(|certificate| self.is_highest_ca(certificate));
        add_roots_valid_at(&mut roots, highest_cas, time);
        match self.verify_against(&roots, time) {
            Ok(()) => Ok(ChainTrust::OwnFile),
            Err(error) => verdict_for_error(error),
        }
    }

    /// Returns the validity period of the certificate whose expiry ends the chain's validity. That
    /// is the leaf, unless an issuer that clients need expires earlier.
    pub(super) fn limiting_period(&self, now: u64) -> ValidityPeriod {
        let verdict = self.verify(now);

        let mut limiting = self.leaf.period();
        for issuer in self.possible_issuers() {
            let period = issuer.period();
            let expires_earlier = period.not_after < limiting.not_after;
            if expires_earlier && self.fails_after(period.not_after, &verdict, now) {
                limiting = period;
            }
        }
        limiting
    }

    /// Returns whether an issuer's expiry at the time `expiry` breaks the chain, or has broken it.
    fn fails_after(&self, expiry: u64, current_verdict: &ChainVerdict, now: u64) -> bool {
        match current_verdict {
            Ok(_) => expiry >= now && self.verify(expiry + 1).is_err(),
            Err(ChainFault::IssuerExpired { not_after }) => expiry == *not_after,
            Err(_) => false,
        }
    }

    pub(super) const fn leaf(&self) -> &X509Certificate {
        &self.leaf
    }

    /// Returns the certificates that follow the leaf in its file.
    pub(super) fn bundled(&self) -> &[X509Certificate] {
        &self.bundled
    }

    /// Returns the name of the CA that a client must trust.
    pub(super) fn required_ca(&self) -> String {
        self.top().issuer_name()
    }

    /// Rejects a chain with an issuer that may not sign certificates. rustls ignores key usage, but
    /// OpenSSL does not.
    fn check_key_usage_of_issuers(&self) -> Result<(), ChainFault> {
        for certificate in self.path() {
            let issuers = self.issuers_of(certificate);
            if certificate.is_self_signed() || issuers.is_empty() {
                continue;
            }

            if !issuers.iter().any(|issuer| issuer.may_sign_certificates()) {
                return Err(ChainFault::IssuerCannotSign(certificate.issuer_name()));
            }
        }
        Ok(())
    }

    /// Returns whether `certificate` is a CA with no other certificate above it.
    fn is_highest_ca(&self, certificate: &X509Certificate) -> bool {
        let is_highest = certificate.is_self_signed() || self.issuers_of(certificate).is_empty();
        certificate.is_ca() && is_highest
    }

    /// Returns the last certificate on the path. For example, if the file contains a leaf and an
    /// intermediate certificate, this is the intermediate certificate.
    pub(super) fn top(&self) -> &X509Certificate {
        self.path().last().copied().unwrap_or(&self.leaf)
    }

    /// Returns the leaf, its issuer, that issuer's issuer and so on, as far as the file has them.
    fn path(&self) -> Vec<&X509Certificate> {
        let mut path = vec![&self.leaf];
        let mut current = &self.leaf;

        // The number of steps is limited, because two CAs can sign each other.
        for _ in 0..self.bundled.len() {
            let Some(issuer) = self.bundled.iter().find(|ca| ca.is_issuer_of(current)) else {
                break;
            };
            path.push(issuer);
            current = issuer;
        }
        path
    }

    fn issuers_of(&self, certificate: &X509Certificate) -> Vec<&X509Certificate> {
        self.possible_issuers().filter(|ca| ca.is_issuer_of(certificate)).collect()
    }

    /// Returns every certificate that could be an issuer, from the file and from `--ca-file`.
    fn possible_issuers(&self) -> impl Iterator<Item = &X509Certificate> {
        self.bundled.iter().chain(&self.configured_cas)
    }

    fn verify_against(&self, roots: &RootCertStore, time: u64) -> Result<(), Error> {
        // Include the configured CAs, so that an expired one is reported as expired, not unknown.
        let intermediates: Vec<_> =
            self.possible_issuers().map(|certificate| certificate.der.clone()).collect();
        verify_server_cert_signed_by_trust_anchor(
            &ParsedCertificate::try_from(&self.leaf.der)?,
            roots,
            &intermediates,
            UnixTime::since_unix_epoch(Duration::from_secs(time)),
            kvstore_tls::provider().signature_verification_algorithms.all,
        )
    }
}

/// Trusts those of the certificates that are valid at `time`. rustls ignores the dates of a trusted
/// certificate, but OpenSSL does not.
fn add_roots_valid_at<'a>(
    roots: &mut RootCertStore,
    certificates: impl Iterator<Item = &'a X509Certificate>,
    time: u64,
) {
    let valid = certificates.filter(|certificate| certificate.is_valid_at(time));
    roots.add_parsable_certificates(valid.map(|certificate| certificate.der.clone()));
}
