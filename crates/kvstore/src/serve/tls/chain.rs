//! Verifies the server's own certificate chain as a client would.
//!
//! Clients may trust a private CA that the server does not know, so an unknown CA is not an error.
//! Such a chain is verified as far as its file reaches, and compared with the chain that it replaces.
//!
//! The leaf is the server's own certificate. The path leads from the leaf through its issuers in
//! the same file, and the top is the last certificate on that path. For example, if the file
//! contains a leaf and an intermediate certificate, the intermediate certificate is the top, and
//! its issuer is the CA that clients must trust. A known CA is one in `--ca-file` or in the
//! system's store.

use std::{iter::successors, net::IpAddr, sync::LazyLock, time::Duration};

use rustls::{
    CertificateError, Error, RootCertStore,
    client::{verify_server_cert_signed_by_trust_anchor, verify_server_name},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
};
use x509_cert::{
    Certificate, TbsCertificate, Version,
    der::{Decode, oid::db::rfc5280::ID_KP_SERVER_AUTH},
    ext::pkix::{BasicConstraints, ExtendedKeyUsage, KeyUsage, SubjectAltName, name::GeneralName},
};

static SYSTEM_ROOTS: LazyLock<RootCertStore> =
    LazyLock::new(|| kvstore_tls::load_system_roots().unwrap_or_else(|_| RootCertStore::empty()));

/// How far a chain without faults could be verified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ChainTrust {
    /// The chain leads to a certificate in `--ca-file` or in the system's store.
    KnownCa,
    /// The chain leads to a certificate in its own file.
    OwnFile,
    /// The issuer is nowhere to be found.
    Unverified,
    /// An issuer signs with an algorithm that rustls lacks, but that other clients may have.
    UnknownAlgorithm,
}

/// Why clients reject a chain. The text completes a sentence about the certificate.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum ChainFault {
    #[error("has expired")]
    Expired,
    #[error("is not valid yet")]
    NotValidYet,
    #[error("depends on an intermediate or CA certificate that has expired")]
    IssuerExpired { not_after: u64 },
    #[error("depends on an intermediate or CA certificate that is not valid yet")]
    IssuerNotValidYet,
    #[error("has a signature in its chain that does not match the issuer's key")]
    BadSignature,
    #[error("is not for servers, because its extended key usage lacks serverAuth")]
    NotForServers,
    #[error("is not for servers, because its key usage lacks digitalSignature")]
    CannotSign,
    #[error("depends on the CA certificate {0}, whose key usage lacks keyCertSign")]
    IssuerCannotSign(String),
    #[error("is marked as a CA certificate (CA:TRUE)")]
    MarkedAsCa,
    #[error("fails verification ({0})")]
    Other(String),
}

/// The first and the last second in which a certificate is valid, as Unix times.
#[derive(Clone, Copy)]
pub(super) struct ValidityPeriod {
    pub(super) not_before: u64,
    pub(super) not_after: u64,
}

/// The contents of a certificate file, and the CA certificates that were configured with it.
pub(super) struct CertificateChain {
    /// The server's own certificate, which is the first one in the file.
    leaf: ChainLink,
    /// The remaining certificates in the file.
    others: Vec<ChainLink>,
    /// The certificates in `--ca-file`.
    authorities: Vec<ChainLink>,
}

struct ChainLink {
    der: CertificateDer<'static>,
    fields: TbsCertificate,
}

impl CertificateChain {
    /// Only the first certificate must be well-formed, because clients may not need the others.
    pub(super) fn parse(
        chain: &[CertificateDer<'static>],
        authorities: &[CertificateDer<'static>],
    ) -> Result<Self, String> {
        let (leaf, others) = chain.split_first().ok_or("the file contains no certificate")?;
        Ok(Self {
            leaf: ChainLink::parse(leaf)?,
            others: others.iter().flat_map(ChainLink::parse).collect(),
            authorities: authorities.iter().flat_map(ChainLink::parse).collect(),
        })
    }

    /// Verifies the chain at a Unix time.
    pub(super) fn verify(&self, time: u64) -> Result<ChainTrust, ChainFault> {
        self.leaf.check_as_server_certificate(time)?;
        if self.authorities.iter().any(|trusted| trusted.der == self.leaf.der) {
            return Ok(ChainTrust::KnownCa);
        }

        self.check_key_usage_of_issuers()?;

        let mut roots = SYSTEM_ROOTS.clone();
        add_roots_valid_at(&mut roots, self.authorities.iter(), time);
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
        let top_cas = self.others.iter().filter(|link| self.is_top_ca(link));
        add_roots_valid_at(&mut roots, top_cas, time);
        match self.verify_against(&roots, time) {
            Ok(()) => Ok(ChainTrust::OwnFile),
            Err(error) => classify(error),
        }
    }

    /// Returns the validity period of the certificate whose expiry ends the chain's validity. That
    /// is the leaf, unless an issuer that clients need expires earlier. To find out whether an
    /// issuer is needed, the chain is verified as of the second after that issuer expires.
    pub(super) fn limiting_period(&self, now: u64) -> ValidityPeriod {
        let leaf_period = self.leaf.period();
        let verdict = self.verify(now);

        let issuer_periods = self.issuers().map(ChainLink::period);
        let earlier = issuer_periods.filter(|period| period.not_after < leaf_period.not_after);
        let limiting = earlier.filter(|period| match verdict {
            Ok(_) => period.not_after >= now && self.is_invalid_after(period),
            // The chain has already failed, and the fault identifies the expired issuer.
            Err(ChainFault::IssuerExpired { not_after }) => period.not_after == not_after,
            Err(_) => false,
        });

        limiting.min_by_key(|period| period.not_after).unwrap_or(leaf_period)
    }

    /// Returns whether the chain fails verification in the first second after `period`.
    fn is_invalid_after(&self, period: &ValidityPeriod) -> bool {
        self.verify(period.not_after + 1).is_err()
    }

    /// Returns whether this chain stops short of a CA, judging by the chain that it replaces.
    ///
    /// Without a known CA, a missing intermediate certificate looks the same as a change of CA. For
    /// example, if `previous` has a leaf and an intermediate certificate, a file with only a leaf
    /// counts as less complete, unless the CA that `previous` requires has issued that leaf
    /// directly.
    pub(super) fn is_less_complete_than(&self, previous: &Self) -> bool {
        // A self-signed certificate has no CA, which is a loss only if the previous one had a CA.
        if self.leaf.is_self_signed() {
            return !previous.leaf.is_self_signed();
        }

        let top = self.top();
        let reaches_root = top.is_self_signed();
        let requires_same_ca = top.fields.issuer == previous.top().fields.issuer;
        if reaches_root || requires_same_ca {
            return false;
        }

        // An intermediate certificate in either file suggests that the leaf needs one too.
        let mut others = self.others.iter().chain(&previous.others);
        let expects_intermediate = others.any(|link| !link.is_self_signed());
        let ends_at_leaf = top.der == self.leaf.der;
        let lacks_intermediate = expects_intermediate && ends_at_leaf;

        // The previous file contained the issuer at which this file stops.
        let has_lost_issuer = previous.others.iter().any(|link| link.issued(top));
        lacks_intermediate || has_lost_issuer
    }

    /// Returns a host name or address that only `previous` is valid for.
    pub(super) fn lost_name(&self, previous: &Self) -> Option<String> {
        let leaf = ParsedCertificate::try_from(&self.leaf.der).ok()?;
        previous.leaf.names().into_iter().find(|name| {
            // A wildcard is not a valid server name, so test it with a made-up label, which only
            // another wildcard covers.
            ServerName::try_from(name.replace('*', "any-label"))
                .is_ok_and(|name| verify_server_name(&leaf, &name).is_err())
        })
    }

    /// Returns the name of the CA that a client must trust.
    pub(super) fn required_ca(&self) -> String {
        self.top().fields.issuer.to_string()
    }

    /// Rejects a chain with an issuer that may not sign certificates. rustls ignores key usage, but
    /// OpenSSL does not.
    fn check_key_usage_of_issuers(&self) -> Result<(), ChainFault> {
        for link in self.path().filter(|link| !link.is_self_signed()) {
            let issuers: Vec<_> = self.issuers().filter(|ca| ca.issued(link)).collect();
            let can_any_sign = issuers.iter().any(|ca| ca.allows(KeyUsage::key_cert_sign));
            if !issuers.is_empty() && !can_any_sign {
                return Err(ChainFault::IssuerCannotSign(link.fields.issuer.to_string()));
            }
        }
        Ok(())
    }

    /// Returns whether `link` is a CA certificate that is self-signed or has no known issuer.
    fn is_top_ca(&self, link: &ChainLink) -> bool {
        let has_known_issuer = self.issuers().any(|ca| ca.issued(link));
        link.is_ca() && (link.is_self_signed() || !has_known_issuer)
    }

    /// Returns the certificate at which the path from the leaf through the file ends.
    fn top(&self) -> &ChainLink {
        self.path().last().unwrap_or(&self.leaf)
    }

    /// Starts at the leaf and follows the issuer names through the file. The number of steps is
    /// limited, because two CAs can sign each other.
    fn path(&self) -> impl Iterator<Item = &ChainLink> {
        let certificates_in_file = 1 + self.others.len();
        successors(Some(&self.leaf), |link| self.others.iter().find(|ca| ca.issued(link)))
            .take(certificates_in_file)
    }

    /// Returns every certificate that could be an issuer, from the file and from `--ca-file`.
    fn issuers(&self) -> impl Iterator<Item = &ChainLink> {
        self.others.iter().chain(&self.authorities)
    }

    fn verify_against(&self, roots: &RootCertStore, time: u64) -> Result<(), Error> {
        // Include the configured CAs, so that an expired one is reported as expired, not unknown.
        let intermediates: Vec<_> = self.issuers().map(|link| link.der.clone()).collect();
        verify_server_cert_signed_by_trust_anchor(
            &ParsedCertificate::try_from(&self.leaf.der)?,
            roots,
            &intermediates,
            UnixTime::since_unix_epoch(Duration::from_secs(time)),
            kvstore_tls::provider().signature_verification_algorithms.all,
        )
    }
}

impl ChainLink {
    fn parse(der: &CertificateDer<'static>) -> Result<Self, String> {
        let certificate = Certificate::from_der(der).map_err(|error| error.to_string())?;
        Ok(Self { der: der.clone(), fields: certificate.tbs_certificate })
    }

    /// Applies the checks that a client makes even if it trusts this very certificate.
    fn check_as_server_certificate(&self, time: u64) -> Result<(), ChainFault> {
        let ValidityPeriod { not_before, not_after } = self.period();
        let extended_usage = self.fields.get::<ExtendedKeyUsage>().ok().flatten();
        let is_for_servers =
            extended_usage.is_none_or(|(_, purposes)| purposes.0.contains(&ID_KP_SERVER_AUTH));
        let is_for_handshakes = self.allows(|usage| {
            usage.digital_signature() || usage.key_encipherment() || usage.key_agreement()
        });

        if time > not_after {
            Err(ChainFault::Expired)
        } else if time < not_before {
            Err(ChainFault::NotValidYet)
        } else if !is_for_servers {
            Err(ChainFault::NotForServers)
        } else if !is_for_handshakes {
            Err(ChainFault::CannotSign)
        } else {
            Ok(())
        }
    }

    /// A certificate without the key usage extension allows every purpose.
    fn allows(&self, purpose: fn(&KeyUsage) -> bool) -> bool {
        self.fields.get::<KeyUsage>().ok().flatten().is_none_or(|(_, usage)| purpose(&usage))
    }

    fn period(&self) -> ValidityPeriod {
        let validity = self.fields.validity;
        ValidityPeriod {
            not_before: validity.not_before.to_unix_duration().as_secs(),
            not_after: validity.not_after.to_unix_duration().as_secs(),
        }
    }

    fn is_valid_at(&self, time: u64) -> bool {
        let ValidityPeriod { not_before, not_after } = self.period();
        (not_before..=not_after).contains(&time)
    }

    /// Returns whether `other` names this certificate as its issuer. No signature is checked.
    fn issued(&self, other: &Self) -> bool {
        self.fields.subject == other.fields.issuer
    }

    fn is_self_signed(&self) -> bool {
        self.issued(self)
    }

    /// A version 1 root certificate has no extension that could mark it as a CA.
    fn is_ca(&self) -> bool {
        let constraints = self.fields.get::<BasicConstraints>().ok().flatten();
        constraints.map_or(self.fields.version == Version::V1, |(_, constraints)| constraints.ca)
    }

    fn names(&self) -> Vec<String> {
        let Ok(Some((_, SubjectAltName(names)))) = self.fields.get() else { return Vec::new() };
        let names = names.iter().filter_map(|name| match name {
            GeneralName::DnsName(name) => Some(name.to_string()),
            GeneralName::IpAddress(octets) => {
                ip_address(octets.as_bytes()).map(|address| address.to_string())
            }
            _ => None,
        });
        names.collect()
    }
}

/// Trusts those of the certificates that are valid at `time`. rustls ignores the dates of a trusted
/// certificate, but OpenSSL does not.
fn add_roots_valid_at<'a>(
    roots: &mut RootCertStore,
    links: impl Iterator<Item = &'a ChainLink>,
    time: u64,
) {
    let valid = links.filter(|link| link.is_valid_at(time));
    roots.add_parsable_certificates(valid.map(|link| link.der.clone()));
}

fn ip_address(octets: &[u8]) -> Option<IpAddr> {
    if let Ok(v4) = <[u8; 4]>::try_from(octets) {
        return Some(IpAddr::from(v4));
    }
    <[u8; 16]>::try_from(octets).ok().map(IpAddr::from)
}

/// Separates faults of the chain from gaps in what this machine can verify. The caller has already
/// checked the leaf's dates, so an error about dates must concern an issuer.
fn classify(error: Error) -> Result<ChainTrust, ChainFault> {
    let Error::InvalidCertificate(error) = error else {
        return Err(ChainFault::Other(error.to_string()));
    };

    match error {
        CertificateError::UnknownIssuer => Ok(ChainTrust::Unverified),
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            Ok(ChainTrust::UnknownAlgorithm)
        }
        CertificateError::ExpiredContext { not_after, .. } => {
            Err(ChainFault::IssuerExpired { not_after: not_after.as_secs() })
        }
        CertificateError::NotValidYetContext { .. } => Err(ChainFault::IssuerNotValidYet),
        CertificateError::Expired => Err(ChainFault::Other(
            "a certificate in its chain expires before it becomes valid".to_owned(),
        )),
        CertificateError::BadSignature => Err(ChainFault::BadSignature),
        CertificateError::Other(cause) => Err(ChainFault::Other(cause.to_string())),
        error => Err(ChainFault::Other(error.to_string())),
    }
}
