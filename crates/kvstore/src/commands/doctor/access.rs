//! Checks network exposure and authentication.

use std::net::SocketAddr;

use super::diagnosis::Diagnosis;
use crate::settings::ServerSettings;

const CHECK: &str = "access";
/// The minimum length of a token that is not considered guessable.
const TOKEN_CHARS_MIN: usize = 16;

pub(super) fn diagnose(settings: &ServerSettings) -> Diagnosis {
    // The first listener that other machines can reach, if there is one.
    let exposed = settings.exposed_address();

    let Some(token) = &settings.token else {
        return diagnose_without_token(exposed);
    };
    if token.len() < TOKEN_CHARS_MIN {
        let detail = format!("the token has {} characters and can be guessed", token.len());
        let advice = "set KVSTORE_TOKEN to the output of `openssl rand -hex 32`";
        return Diagnosis::warning(CHECK, detail, advice);
    }

    let Some(address) = exposed else {
        return Diagnosis::ok(CHECK, "listening on loopback with authentication");
    };
    if settings.tls.scheme() == "https" {
        return Diagnosis::ok(CHECK, format!("listening on {address} with authentication and TLS"));
    }

    Diagnosis::warning(
        CHECK,
        format!("listening on {address} with authentication, but traffic is not encrypted"),
        "on an untrusted network, enable TLS with --tls-cert or use a TLS proxy",
    )
}

fn diagnose_without_token(exposed: Option<SocketAddr>) -> Diagnosis {
    match exposed {
        None => Diagnosis::ok(CHECK, "listening on loopback without authentication"),
        Some(address) => Diagnosis::warning(
            CHECK,
            format!("anyone who can reach {address} can read and write everything"),
            "set KVSTORE_TOKEN, unless the network is trusted",
        ),
    }
}
