//! Reads certificates and private keys from PEM files, with errors that say how to fix a file.

use std::path::Path;

use rustls::pki_types::{
    CertificateDer, PrivateKeyDer,
    pem::{Error as PemError, PemObject},
};

pub(super) fn read_chain(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let file_name = path.display();
    let pem = kvstore_tls::read_pem(path)
        .map_err(|error| format!("cannot read the certificate {file_name}: {error}"))?;
    let chain: Vec<_> =
        CertificateDer::pem_slice_iter(&pem).collect::<Result<_, _>>().map_err(|error| {
            format!("the certificate in {file_name} is invalid: {}", describe_pem_error(&error))
        })?;

    if chain.is_empty() {
        return Err(format!(
            "{file_name} contains no certificate; use a PEM file with the line -----BEGIN \
             CERTIFICATE-----"
        ));
    }
    Ok(chain)
}

pub(super) fn read_key(path: &Path) -> Result<PrivateKeyDer<'static>, String> {
    let file_name = path.display();
    let pem = kvstore_tls::read_pem(path)
        .map_err(|error| format!("cannot read the key {file_name}: {error}"))?;

    PrivateKeyDer::from_pem_slice(&pem).map_err(|error| {
        if is_encrypted(&pem) {
            format!(
                "the key in {file_name} is protected by a passphrase; remove the passphrase, for \
                 example with `openssl pkey -in {file_name} -out new.pem`"
            )
        } else if matches!(error, PemError::NoItemsFound) {
            format!(
                "{file_name} contains no key; use a PEM file with the line -----BEGIN PRIVATE \
                 KEY-----"
            )
        } else {
            format!("the key in {file_name} is invalid: {}", describe_pem_error(&error))
        }
    })
}

fn is_encrypted(pem: &[u8]) -> bool {
    let text = String::from_utf8_lossy(pem);
    text.contains("-----BEGIN ENCRYPTED PRIVATE KEY-----")
        || text.contains("Proc-Type: 4,ENCRYPTED")
}

/// Describes a PEM error. The library's own messages print the offending line as a list of byte
/// values.
fn describe_pem_error(error: &PemError) -> String {
    match error {
        PemError::MissingSectionEnd { .. } => {
            "the file is truncated before the -----END line".to_owned()
        }
        PemError::IllegalSectionStart { .. } => "a -----BEGIN line is malformed".to_owned(),
        error => error.to_string(),
    }
}
