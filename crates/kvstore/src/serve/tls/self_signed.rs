//! Generates a self-signed certificate for trying out the server.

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

use super::{files::CertificateFiles, identity::TlsIdentity, loaded::seconds_now};

/// The validity period. Browsers reject certificates that are valid for longer.
const VALIDITY: Duration = Duration::from_secs(397 * 86_400);
/// If less validity than this remains at startup, a new certificate is generated.
const REMAINING_VALIDITY_MIN: Duration = Duration::from_secs(30 * 86_400);

/// The file name of the certificate.
pub(super) const CERTIFICATE: &str = "cert.pem";

/// The files of a self-signed certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SelfSigned {
    /// The certificate that clients must trust.
    pub(crate) certificate: PathBuf,
    /// The private key.
    pub(crate) key: PathBuf,
    /// Whether the certificate was just generated.
    pub(crate) is_new: bool,
}

impl SelfSigned {
    /// Returns the certificate in a directory. Generates a new one if the existing one is missing,
    /// invalid, about to expire, or does not cover `names`.
    ///
    /// A new certificate also covers `host`. A changed host name does not cause regeneration,
    /// because every container gets a different host name.
    ///
    /// # Errors
    /// Returns a message if the certificate cannot be generated or written.
    pub(crate) fn load_or_generate(
        dir: &Path,
        names: &[String],
        host: Option<String>,
    ) -> Result<Self, String> {
        let certificate = dir.join(CERTIFICATE);
        let key = dir.join("key.pem");
        if is_usable(&certificate, &key, names) {
            return Ok(Self { certificate, key, is_new: false });
        }

        let mut all_names = names.to_vec();
        all_names.extend(host);
        let pem = generate(&all_names)
            .map_err(|error| format!("cannot generate a self-signed certificate: {error}"))?;

        let files = Self { certificate, key, is_new: true };
        files.write(dir, &pem).map_err(|error| {
            format!("cannot write the self-signed certificate to {}: {error}", dir.display())
        })?;
        Ok(files)
    }

    fn write(&self, dir: &Path, pem: &GeneratedPem) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        // Write the key first, so that a certificate on disk always has a complete key.
        write_private(&self.key, &pem.key)?;
        write_private(&self.certificate, &pem.certificate)
    }
}

/// The contents of the two files of a new certificate.
struct GeneratedPem {
    certificate: String,
    key: String,
}

fn is_usable(certificate: &Path, key: &Path, names: &[String]) -> bool {
    let Ok(identity) = TlsIdentity::read(CertificateFiles::new(certificate, key)) else {
        return false;
    };
    let expires_soon = identity.not_after() <= seconds_now() + REMAINING_VALIDITY_MIN.as_secs();
    if expires_soon {
        return false;
    }

    let Ok(der) = CertificateDer::from_pem_file(certificate) else { return false };
    names.iter().all(|name| covers_name(&der, name))
}

fn covers_name(certificate: &CertificateDer<'_>, name: &str) -> bool {
    let Ok(certificate) = ParsedCertificate::try_from(certificate) else { return false };
    let Ok(name) = ServerName::try_from(name) else { return false };
    verify_server_name(&certificate, &name).is_ok()
}

fn generate(names: &[String]) -> Result<GeneratedPem, rcgen::Error> {
    let key = KeyPair::generate()?;

    let mut parameters = CertificateParams::new(names)?;
    parameters.distinguished_name = rcgen::DistinguishedName::new();
    parameters.distinguished_name.push(DnType::CommonName, "kvstore, self-signed");
    parameters.is_ca = IsCa::ExplicitNoCa;
    parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];

    let now = UNIX_EPOCH + Duration::from_secs(seconds_now());
    // Backdate the certificate by a day, because client clocks may be behind.
    parameters.not_before = (now - Duration::from_secs(86_400)).into();
    parameters.not_after = (now + VALIDITY).into();

    Ok(GeneratedPem { certificate: parameters.self_signed(&key)?.pem(), key: key.serialize_pem() })
}

/// Atomically replaces a file with one that only its owner can read.
fn write_private(path: &Path, text: &str) -> io::Result<()> {
    let temp_path = path.with_extension("part");
    let mut file: File = fs::OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&temp_path)?;

    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(temp_path, path)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every container gets a different host name. Regenerating the certificate for each new host
    /// name would break clients that trust the previous certificate.
    #[test]
    fn certificate_is_regenerated_for_a_new_address_but_not_a_new_host_name() {
        let dir = tempfile::TempDir::new().expect("a directory");
        let is_new = |address: &str, host: &str| {
            SelfSigned::load_or_generate(dir.path(), &[address.into()], Some(host.into()))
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
