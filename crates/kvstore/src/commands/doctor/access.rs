//! Checks network exposure and authentication.

use super::diagnosis::Diagnosis;
use crate::settings::ServerSettings;

const CHECK: &str = "access";
/// The minimum length of a token that is not considered guessable.
const TOKEN_CHARS_MIN: usize = 16;

pub(super) fn diagnose(settings: &ServerSettings) -> Diagnosis {
    let exposed = settings.exposed_address();
    let is_local = exposed.is_none();
    let address = exposed.unwrap_or(settings.listen);

    match &settings.token {
        Some(token) if token.len() < TOKEN_CHARS_MIN => {
            let detail = format!("the token has {} characters and can be guessed", token.len());
            Diagnosis::warning(
                CHECK,
                detail,
                "set KVSTORE_TOKEN to the output of `openssl rand -hex 32`",
            )
        }
        Some(_) if is_local => Diagnosis::ok(CHECK, "listening on loopback with authentication"),
        Some(_) if settings.scheme() == "https" => {
            Diagnosis::ok(CHECK, format!("listening on {address} with authentication and TLS"))
        }
        Some(_) => Diagnosis::warning(
            CHECK,
            format!("listening on {address} with authentication, but traffic is not encrypted"),
            "on an untrusted network, enable TLS with --tls-cert or use a TLS proxy",
        ),
        None if is_local => Diagnosis::ok(CHECK, "listening on loopback without authentication"),
        None => Diagnosis::warning(
            CHECK,
            format!("anyone who can reach {address} can read and write everything"),
            "set KVSTORE_TOKEN, unless the network is trusted",
        ),
    }
}
