//! One parsed X.509 certificate, and the properties that the checks of a chain need.

use std::net::IpAddr;

use rustls::pki_types::CertificateDer;
use x509_cert::{
    Certificate, TbsCertificate, Version,
    der::{Decode, oid::db::rfc5280::ID_KP_SERVER_AUTH},
    ext::pkix::{BasicConstraints, ExtendedKeyUsage, KeyUsage, SubjectAltName, name::GeneralName},
};

use super::verdict::ChainFault;

pub(super) struct X509Certificate {
    pub(super) der: CertificateDer<'static>,
    fields: TbsCertificate,
}

/// The first and the last second in which a certificate is valid, as Unix times.
#[derive(Clone, Copy)]
pub(super) struct ValidityPeriod {
    pub(super) not_before: u64,
    pub(super) not_after: u64,
}

impl X509Certificate {
    pub(super) fn parse(der: &CertificateDer<'static>) -> Result<Self, String> {
        let certificate = Certificate::from_der(der).map_err(|error| error.to_string())?;
        Ok(Self { der: der.clone(), fields: certificate.tbs_certificate().clone() })
    }

    /// Applies the checks that a client makes even if it trusts this very certificate.
    pub(super) fn check_as_server_certificate(&self, time: u64) -> Result<(), ChainFault> {
        let ValidityPeriod { not_before, not_after } = self.period();
        if time > not_after {
            return Err(ChainFault::Expired);
        }
        if time < not_before {
            return Err(ChainFault::NotValidYet);
        }
        if !self.is_for_servers() {
            return Err(ChainFault::NotForServers);
        }
        if !self.is_for_handshakes() {
            return Err(ChainFault::CannotSign);
        }
        Ok(())
    }

    /// A certificate without the extended key usage extension allows every purpose.
    fn is_for_servers(&self) -> bool {
        match self.fields.get_extension::<ExtendedKeyUsage>() {
            Ok(Some((_critical, ExtendedKeyUsage(purposes)))) => {
                purposes.contains(&ID_KP_SERVER_AUTH)
            }
            Ok(None) | Err(_) => true,
        }
    }

    fn is_for_handshakes(&self) -> bool {
        let Some(usage) = self.key_usage() else { return true };
        usage.digital_signature() || usage.key_encipherment() || usage.key_agreement()
    }

    pub(super) fn may_sign_certificates(&self) -> bool {
        let Some(usage) = self.key_usage() else { return true };
        usage.key_cert_sign()
    }

    /// Returns `None` if the certificate does not restrict the use of its key.
    fn key_usage(&self) -> Option<KeyUsage> {
        let (_critical, usage) = self.fields.get_extension::<KeyUsage>().ok()??;
        Some(usage)
    }

    pub(super) fn period(&self) -> ValidityPeriod {
        let validity = self.fields.validity();
        ValidityPeriod {
            not_before: validity.not_before.to_unix_duration().as_secs(),
            not_after: validity.not_after.to_unix_duration().as_secs(),
        }
    }

    pub(super) fn is_valid_at(&self, time: u64) -> bool {
        let ValidityPeriod { not_before, not_after } = self.period();
        (not_before..=not_after).contains(&time)
    }

    /// Returns whether `other` names this certificate as its issuer. No signature is checked.
    pub(super) fn is_issuer_of(&self, other: &Self) -> bool {
        self.fields.subject() == other.fields.issuer()
    }

    pub(super) fn is_self_signed(&self) -> bool {
        self.is_issuer_of(self)
    }

    pub(super) fn has_same_issuer_as(&self, other: &Self) -> bool {
        self.fields.issuer() == other.fields.issuer()
    }

    pub(super) fn issuer_name(&self) -> String {
        self.fields.issuer().to_string()
    }

    pub(super) fn is_ca(&self) -> bool {
        match self.fields.get_extension::<BasicConstraints>() {
            Ok(Some((_critical, constraints))) => constraints.ca,
            // A version 1 root certificate has no extension that could mark it as a CA.
            Ok(None) | Err(_) => self.fields.version() == Version::V1,
        }
    }

    /// Returns the host names and IP addresses that the certificate is valid for.
    pub(super) fn names(&self) -> Vec<String> {
        let Ok(Some((_critical, SubjectAltName(names)))) = self.fields.get_extension() else {
            return Vec::new();
        };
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

fn ip_address(octets: &[u8]) -> Option<IpAddr> {
    if let Ok(v4) = <[u8; 4]>::try_from(octets) {
        return Some(IpAddr::from(v4));
    }
    <[u8; 16]>::try_from(octets).ok().map(IpAddr::from)
}
