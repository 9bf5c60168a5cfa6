//! The certificate of the server.

use super::diagnosis::Diagnosis;
use crate::{
    serve::tls::{Identity, Remaining},
    settings::Settings,
};

const CHECK: &str = "tls";

/// How the certificate is, where one was given.
pub(super) fn look(settings: &Settings) -> Option<Diagnosis> {
    let (certificate, key) = settings.certificate()?;
    let shown = certificate.display();
    Some(match Identity::read(certificate, key).map(|identity| identity.remaining()) {
        Err(reason) => Diagnosis::problem(
            CHECK,
            reason,
            "give a certificate with --tls-cert, and its key with --tls-key",
        ),
        Ok(Remaining::Nothing) => {
            Diagnosis::problem(CHECK, format!("the certificate {shown} has expired"), "replace it")
        }
        Ok(Remaining::Little { days }) => Diagnosis::warning(
            CHECK,
            format!("the certificate {shown} ends in {days} days"),
            "replace it",
        ),
        Ok(Remaining::Enough { days }) => Diagnosis::ok(
            CHECK,
            format!("the certificate {shown} fits its key, and is valid for {days} days"),
        ),
    })
}
