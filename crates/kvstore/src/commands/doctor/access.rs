//! Checks network exposure and authentication.

use super::diagnosis::Diagnosis;
use crate::settings::ServerSettings;

const CHECK: &str = "access";
/// The minimum length of a token that is not considered guessable.
const TOKEN_CHARS_MIN: usize = 16;

pub(super) fn diagnose(settings: &ServerSettings) -> Diagnosis {
    let exposed = settings.exposed_address();
    let (is_local, address) = (exposed.is_none(), exposed.unwrap_or(settings.listen));
    match &settings.token {
        Some(token) if token.len() < TOKEN_CHARS_MIN => {
            let detail = format!("the token has {} characters and can be guessed", token.len());
            Diagnosis::warning(
                CHECK,
                detail,
                "set KVSTORE_TOKEN to a random one, as `openssl rand -hex 32` gives",
            )
        }
        Some(_) if is_local => {
            Diagnosis::ok(CHECK, "only this machine can reach it, and it needs the token")
        }
        Some(_) if settings.scheme() == "https" => Diagnosis::ok(
            CHECK,
            format!("other machines can reach {address}, with the token and over TLS"),
        ),
        Some(_) => Diagnosis::warning(
            CHECK,
            format!(
                "other machines can reach {address}, with the token; what they send and get can \
                 be read on the way"
            ),
            "where the network is not yours, give the server a certificate with --tls-cert, or \
             put a proxy with TLS in front",
        ),
        None if is_local => {
            Diagnosis::ok(CHECK, "only this machine can reach it, and every program on it may")
        }
        None => Diagnosis::warning(
            CHECK,
            format!("whoever can reach {address} can read and write everything"),
            "set KVSTORE_TOKEN, unless the network is trusted",
        ),
    }
}
