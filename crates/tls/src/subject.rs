//! Extracts the common name from a certificate's subject (RFC 5280, 4.1.2.6). It is used only for
//! certificates without subject alternative names.

use rustls::{RootCertStore, pki_types::CertificateDer};

const SET: u8 = 0x31;
const SEQUENCE: u8 = 0x30;
const OBJECT_ID: u8 = 0x06;
/// The object identifier 2.5.4.3.
const COMMON_NAME: &[u8] = &[0x55, 0x04, 0x03];

/// Returns the last common name, which is the most specific one.
pub(crate) fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    let mut parsed = RootCertStore::empty();
    parsed.add(certificate.clone()).ok()?;
    let subject = parsed.roots.first()?.subject.as_ref();

    let mut found = None;
    let mut names = subject;
    while let Some((SET, attributes, rest)) = split_der_element(names) {
        names = rest;
        let mut attributes = attributes;
        while let Some((SEQUENCE, attribute, rest)) = split_der_element(attributes) {
            attributes = rest;
            let Some((OBJECT_ID, COMMON_NAME, value)) = split_der_element(attribute) else {
                continue;
            };
            found = split_der_element(value)
                .and_then(|(_, text, _)| String::from_utf8(text.to_vec()).ok());
        }
    }
    found
}

/// Splits the first DER element into its tag, its content, and the remaining bytes. Only lengths up
/// to 255 bytes are supported, which is enough for a subject.
fn split_der_element(der: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (tag, rest) = der.split_first()?;
    let (length, rest) = rest.split_first()?;
    let (length, rest) = match length {
        0..=0x7f => (length, rest),
        0x81 => rest.split_first()?,
        _ => return None,
    };
    let length = usize::from(*length);
    Some((*tag, rest.get(..length)?, rest.get(length..)?))
}
