//! Extracts the common name from a certificate's subject (RFC 5280, 4.1.2.6). It is used only for
//! certificates without subject alternative names.

use rustls::{RootCertStore, pki_types::CertificateDer};

const SET: u8 = 0x31;
const SEQUENCE: u8 = 0x30;
const OBJECT_ID: u8 = 0x06;
const SHORT_LENGTH_MAX: u8 = 0x7f;
const ONE_LENGTH_BYTE_FOLLOWS: u8 = 0x81;
/// The object identifier 2.5.4.3.
const COMMON_NAME: &[u8] = &[0x55, 0x04, 0x03];

/// Returns the last common name, which is the most specific one.
pub(crate) fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    // rustls exposes the subject only for a trust anchor, so parse the certificate as one.
    let mut parsed = RootCertStore::empty();
    parsed.add(certificate.clone()).ok()?;
    let subject = parsed.roots.first()?.subject.as_ref();

    let attributes = children(subject, SET).flat_map(|name| children(name, SEQUENCE));
    decode_text(attributes.filter_map(common_name_value).last()?)
}

/// Returns the encoded value of an attribute if the attribute is a common name.
fn common_name_value(attribute: &[u8]) -> Option<&[u8]> {
    let (attribute_type, value) = split_der_element(attribute)?;
    (attribute_type.tag == OBJECT_ID && attribute_type.content == COMMON_NAME).then_some(value)
}

fn decode_text(der: &[u8]) -> Option<String> {
    let (text, _) = split_der_element(der)?;
    String::from_utf8(text.content.to_vec()).ok()
}

struct DerElement<'a> {
    tag: u8,
    content: &'a [u8],
}

/// Returns the contents of consecutive elements. It ends before the first element that has a
/// different tag or cannot be parsed.
fn children(mut der: &[u8], tag: u8) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (element, rest) = split_der_element(der)?;
        der = rest;
        (element.tag == tag).then_some(element.content)
    })
}

/// Splits off the first DER element, and returns it with the remaining bytes. Only lengths up to
/// 255 bytes are supported, which is enough for a subject.
fn split_der_element(der: &[u8]) -> Option<(DerElement<'_>, &[u8])> {
    let (tag, after_tag) = der.split_first()?;
    let (length_byte, after_length_byte) = after_tag.split_first()?;
    let (length, after_header) = match *length_byte {
        0..=SHORT_LENGTH_MAX => (length_byte, after_length_byte),
        ONE_LENGTH_BYTE_FOLLOWS => after_length_byte.split_first()?,
        _ => return None,
    };

    let (content, after_element) = after_header.split_at_checked(usize::from(*length))?;
    Some((DerElement { tag: *tag, content }, after_element))
}
