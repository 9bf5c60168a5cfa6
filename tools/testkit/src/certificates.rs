//! `TestCa`: certificates for test servers, of an authority that nobody else knows.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::Result;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use tempfile::TempDir;

/// An authority, with its own certificate in a file.
pub struct TestCa {
    issuer: CertifiedIssuer<'static, KeyPair>,
    dir: TempDir,
}

/// A server's certificate and its key, as PEM.
#[derive(Debug, Clone)]
pub struct ServerCertificate {
    /// The certificate.
    pub certificate: String,
    /// Its key.
    pub key: String,
}

impl TestCa {
    /// A new one.
    ///
    /// # Errors
    /// The system gives no random numbers or no folder.
    pub fn new() -> Result<Self> {
        let mut parameters = CertificateParams::new(Vec::new())?;
        // Two authorities of one name would be told apart by their signatures alone.
        let dir = tempfile::Builder::new().prefix("kvstore-authority-").tempdir()?;
        parameters.distinguished_name.push(DnType::CommonName, dir.path().display().to_string());
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let issuer = CertifiedIssuer::self_signed(parameters, KeyPair::generate()?)?;
        fs::write(dir.path().join("ca.pem"), issuer.pem())?;
        Ok(Self { issuer, dir })
    }

    /// The file with its certificate.
    #[must_use]
    pub fn file(&self) -> PathBuf {
        self.dir.path().join("ca.pem")
    }

    /// A certificate for a server of these names or addresses.
    ///
    /// # Errors
    /// A name is malformed.
    pub fn issue(&self, names: &[&str]) -> Result<ServerCertificate> {
        let names: Vec<_> = names.iter().map(ToString::to_string).collect();
        let key = KeyPair::generate()?;
        let certificate = CertificateParams::new(names)?.signed_by(&key, &self.issuer)?;
        Ok(ServerCertificate { certificate: certificate.pem(), key: key.serialize_pem() })
    }
}

impl ServerCertificate {
    /// Writes both into a folder, and gives the paths.
    ///
    /// # Errors
    /// They can't be written.
    pub fn write_to(&self, dir: &Path) -> Result<(PathBuf, PathBuf)> {
        let (certificate, key) = (dir.join("server.crt"), dir.join("server.key"));
        fs::write(&certificate, &self.certificate)?;
        fs::write(&key, &self.key)?;
        fs::set_permissions(&key, std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
        Ok((certificate, key))
    }
}
