//! Checks whether the HTTP address is free, in use by kvstore, or in use by another program.

use std::{
    io::{self, ErrorKind},
    net::{SocketAddr, TcpListener},
    time::Duration,
};

use kvstore_client::{Client, ClientError, ClientOptions, Health};

use super::{diagnosis::Diagnosis, proc};
use crate::{
    serve::tls,
    settings::{ServerSettings, local_client_address},
};

const CHECK: &str = "port";
/// Limits the wait for a health response, because the process that owns the port may never respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct PortCheck {
    pub(super) diagnosis: Diagnosis,
    /// The health of the kvstore server that is running at the address, if there is one.
    pub(super) server_health: Option<Health>,
}

pub(super) async fn diagnose(settings: &ServerSettings) -> PortCheck {
    let listen = settings.listen;
    // `bind` sets `SO_REUSEADDR`, as the server does, so lingering connections of a stopped server
    // do not cause an error.
    let diagnosis = match TcpListener::bind(listen) {
        Ok(_) => Diagnosis::ok(CHECK, format!("{listen} is free")),
        Err(error) if error.kind() == ErrorKind::AddrInUse => {
            return diagnose_in_use(settings).await;
        }
        Err(error) => diagnose_bind_error(listen, &error),
    };
    PortCheck { diagnosis, server_health: None }
}

fn diagnose_bind_error(listen: SocketAddr, error: &io::Error) -> Diagnosis {
    match error.kind() {
        ErrorKind::AddrNotAvailable => {
            let detail =
                format!("no network interface of this machine has the address {}", listen.ip());
            Diagnosis::problem(CHECK, detail, "choose another address with --listen")
        }
        ErrorKind::PermissionDenied => {
            let detail = format!("this user may not listen on {listen}");
            Diagnosis::problem(CHECK, detail, "choose a port from 1024 up with --listen")
        }
        _ => {
            let detail = format!("cannot listen on {listen}: {error}");
            Diagnosis::problem(CHECK, detail, "choose another address with --listen")
        }
    }
}

async fn diagnose_in_use(settings: &ServerSettings) -> PortCheck {
    let listen = settings.listen;
    let holder_note =
        proc::holder_of_port(listen.port()).map_or(String::new(), |process| format!(", {process}"));

    let response = tokio::time::timeout(RESPONSE_TIMEOUT, request_health(settings)).await;
    let Ok(Ok(health)) = response else {
        let detail = format!("{listen} is in use by another program{holder_note}");
        let advice = "stop that process, or choose another address with --listen";
        return PortCheck {
            diagnosis: Diagnosis::problem(CHECK, detail, advice),
            server_health: None,
        };
    };

    let diagnosis = evaluate_health(&health, &format!("{listen}{holder_note}"));
    PortCheck { diagnosis, server_health: Some(health) }
}

/// `location` names the address of the running server and, if it is known, its process.
fn evaluate_health(health: &Health, location: &str) -> Diagnosis {
    if !health.healthy {
        let detail = format!("an unhealthy kvstore is running at {location}");
        let advice = "check the server's log, and run `kvstore health`";
        return Diagnosis::problem(CHECK, detail, advice);
    }

    if text_at(health, "/status") == Some("degraded") {
        let detail = format!("a degraded kvstore is running at {location}");
        let advice = text_at(health, "/storage/problem").unwrap_or("run `kvstore health`");
        return Diagnosis::warning(CHECK, detail, advice);
    }

    Diagnosis::ok(CHECK, format!("a healthy kvstore is running at {location}"))
}

fn text_at<'a>(health: &'a Health, pointer: &str) -> Option<&'a str> {
    health.document.pointer(pointer)?.as_str()
}

/// Requests the health of the server at the configured address.
async fn request_health(settings: &ServerSettings) -> Result<Health, ClientError> {
    let certificate = tls::certificate_file(settings);
    let options =
        ClientOptions { token: settings.token.clone(), certificate, ..ClientOptions::default() };
    let url = format!("{}://{}", settings.tls.scheme(), local_client_address(settings.listen));

    let verified = match Client::with_options(&url, &options) {
        Ok(client) => client.health().await,
        Err(error) => Err(error),
    };

    // If the server rejected a renewed certificate, it still uses the previous certificate, which
    // the file no longer contains. Try again without verification in that case.
    if verified.is_err() && options.certificate.is_some() {
        return Client::unverified(&url, RESPONSE_TIMEOUT)?.health().await;
    }
    verified
}
