//! A self-signed certificate for a server that is only tried out.

use std::{
    fs::{self, DirBuilder, File},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};

use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair, KeyUsagePurpose};
use rustls::{
    client::verify_server_name,
    pki_types::{CertificateDer, ServerName, pem::PemObject},
    server::ParsedCertificate,
};

use super::identity::{Identity, seconds_now};

/// Browsers take none that is valid for longer.
const VALID: Duration = Duration::from_secs(397 * 86_400);
/// A start makes another one when less is left.
const LEFT_MIN: Duration = Duration::from_secs(30 * 86_400);

/// The certificate's file in its folder.
pub(super) const CERTIFICATE: &str = "cert.pem";

/// The files of a self-signed certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SelfSigned {
    /// The certificate, which clients are to trust.
    pub(crate) certificate: PathBuf,
    /// Its key.
    pub(crate) key: PathBuf,
    /// Whether it was made just now.
    pub(crate) is_new: bool,
}

impl SelfSigned {
    /// The certificate in a folder. It is made where there is none, or none that can be used for these names for a while.
    ///
    /// A new one has the name of the host too. Another host name is no reason for a new one: each container has its own.
    ///
    /// # Errors
    /// One sentence: it can't be made, or not be written.
    pub(crate) fn in_folder(
        folder: &Path,
        names: &[String],
        host: Option<String>,
    ) -> Result<Self, String> {
        let (certificate, key) = (folder.join(CERTIFICATE), folder.join("key.pem"));
        let is_new = !can_be_used(&certificate, &key, names);
        if is_new {
            let unwritten = |error: io::Error| {
                format!(
                    "the self-signed certificate can't be written to {}: {error}",
                    folder.display()
                )
            };
            let (certificate_pem, key_pem) = make(&[names, host.as_slice()].concat())
                .map_err(|error| format!("a self-signed certificate can't be made: {error}"))?;
            DirBuilder::new().recursive(true).mode(0o700).create(folder).map_err(unwritten)?;
            // The key first: a certificate that is there has one that is whole.
            write_private(&key, &key_pem)
                .and_then(|()| write_private(&certificate, &certificate_pem))
                .map_err(unwritten)?;
        }
        Ok(Self { certificate, key, is_new })
    }
}

fn can_be_used(certificate: &Path, key: &Path, names: &[String]) -> bool {
    let lasts = Identity::read(certificate, key)
        .is_ok_and(|identity| identity.ends_at() > seconds_now() + LEFT_MIN.as_secs());
    lasts
        && CertificateDer::from_pem_file(certificate)
            .is_ok_and(|certificate| names.iter().all(|name| is_for(&certificate, name)))
}

fn is_for(certificate: &CertificateDer<'_>, name: &str) -> bool {
    let (Ok(certificate), Ok(name)) =
        (ParsedCertificate::try_from(certificate), ServerName::try_from(name))
    else {
        return false;
    };
    verify_server_name(&certificate, &name).is_ok()
}

fn make(names: &[String]) -> Result<(String, String), rcgen::Error> {
    let key = KeyPair::generate()?;
    let mut parameters = CertificateParams::new(names)?;
    parameters.distinguished_name = rcgen::DistinguishedName::new();
    parameters.distinguished_name.push(DnType::CommonName, "kvstore, self-signed");
    parameters.is_ca = IsCa::ExplicitNoCa;
    parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let now = UNIX_EPOCH + Duration::from_secs(seconds_now());
    // Clocks of clients may be behind.
    parameters.not_before = (now - Duration::from_secs(86_400)).into();
    parameters.not_after = (now + VALID).into();
    Ok((parameters.self_signed(&key)?.pem(), key.serialize_pem()))
}

/// Replaces a file by one that its owner alone can read.
fn write_private(path: &Path, text: &str) -> io::Result<()> {
    let part = path.with_extension("part");
    let mut file: File =
        fs::OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&part)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(part, path)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each container has a host name of its own, and clients that had the old file refused the new one.
    #[test]
    fn another_host_name_keeps_the_certificate_and_another_address_does_not() {
        let dir = tempfile::TempDir::new().expect("a folder");
        let is_new = |address: &str, host: &str| {
            SelfSigned::in_folder(dir.path(), &[address.into()], Some(host.into()))
                .expect("files")
                .is_new
        };
        assert_eq!(
            [
                is_new("10.0.0.1", "first"),
                is_new("10.0.0.1", "second"),
                is_new("10.0.0.2", "second")
            ],
            [true, false, true]
        );
    }
}
