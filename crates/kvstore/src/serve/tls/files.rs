//! The paths of the PEM files from which the server loads its certificate.

use std::path::{Path, PathBuf};

pub(crate) struct CertificateFiles {
    /// Contains the server certificate, followed by any intermediate certificates.
    pub(super) certificate: PathBuf,
    pub(super) key: PathBuf,
    /// Contains additional CA certificates against which the chain is verified.
    pub(super) ca_file: Option<PathBuf>,
}

impl CertificateFiles {
    pub(crate) fn new(certificate: &Path, key: &Path) -> Self {
        Self { certificate: certificate.to_owned(), key: key.to_owned(), ca_file: None }
    }

    pub(crate) fn with_ca_file(self, ca_file: Option<&Path>) -> Self {
        Self { ca_file: ca_file.map(Path::to_owned), ..self }
    }

    pub(super) fn paths(&self) -> Vec<PathBuf> {
        let mut paths = vec![self.certificate.clone(), self.key.clone()];
        paths.extend(self.ca_file.clone());
        paths
    }
}
