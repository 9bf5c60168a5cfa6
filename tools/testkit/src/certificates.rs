//! Issues certificates for test servers from a throwaway certificate authority (CA).

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::Result;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use tempfile::TempDir;

/// A test CA whose certificate is stored in a temporary file.
pub struct TestCa {
    issuer: CertifiedIssuer<'static, KeyPair>,
    dir: TempDir,
}

/// A server certificate and its private key.
#[derive(Debug, Clone)]
pub struct ServerCertificate {
    /// The certificate in PEM format.
    pub certificate: String,
    /// The private key in PEM format.
    pub key: String,
}

impl TestCa {
    /// Generates a new CA.
    ///
    /// # Errors
    /// Returns an error if the key cannot be generated or the certificate cannot be written.
    pub fn new() -> Result<Self> {
        let mut parameters = CertificateParams::new(Vec::new())?;
        // Use the unique directory name as the CA's name. Two CAs with the same name could only be
        // distinguished by their signatures.
        let dir = tempfile::Builder::new().prefix("kvstore-authority-").tempdir()?;
        parameters.distinguished_name.push(DnType::CommonName, dir.path().display().to_string());
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let issuer = CertifiedIssuer::self_signed(parameters, KeyPair::generate()?)?;
        fs::write(dir.path().join("ca.pem"), issuer.pem())?;
        Ok(Self { issuer, dir })
    }

    /// Returns the path of the CA certificate.
    #[must_use]
    pub fn file(&self) -> PathBuf {
        self.dir.path().join("ca.pem")
    }

    /// Issues a server certificate for these host names or IP addresses.
    ///
    /// # Errors
    /// Returns an error if a name is malformed.
    pub fn issue(&self, names: &[&str]) -> Result<ServerCertificate> {
        let names: Vec<_> = names.iter().map(ToString::to_string).collect();
        let key = KeyPair::generate()?;
        let certificate = CertificateParams::new(names)?.signed_by(&key, &self.issuer)?;
        Ok(ServerCertificate { certificate: certificate.pem(), key: key.serialize_pem() })
    }
}

impl ServerCertificate {
    /// Writes the certificate and the key to a directory and returns their paths.
    ///
    /// # Errors
    /// Returns an error if the files cannot be written.
    pub fn write_to(&self, dir: &Path) -> Result<(PathBuf, PathBuf)> {
        let (certificate, key) = (dir.join("server.crt"), dir.join("server.key"));
        fs::write(&certificate, &self.certificate)?;
        fs::write(&key, &self.key)?;
        fs::set_permissions(&key, std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
        Ok((certificate, key))
    }
}
