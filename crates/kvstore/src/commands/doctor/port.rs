//! Checks whether the listen addresses are free, in use by kvstore, or in use by another program.

use std::{io::ErrorKind, net::TcpListener, time::Duration};

use kvstore_client::{Client, ClientError, ClientOptions, Health};

use super::{diagnosis::Diagnosis, proc};
use crate::{
    serve::{banner::local_client_address, tls},
    settings::ServerSettings,
};

const CHECK: &str = "port";
const REDIS_CHECK: &str = "redis-port";
/// Limits the wait for a health response, because the process that owns the port may never respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the diagnosis and, if a kvstore server is running at the address, its health.
pub(super) async fn diagnose(settings: &ServerSettings) -> (Diagnosis, Option<Health>) {
    let listen = settings.listen;
    // `bind` sets `SO_REUSEADDR`, as the server does, so lingering connections of a stopped server
    // do not cause an error.
    let error = match TcpListener::bind(listen) {
        Ok(_) => return (Diagnosis::ok(CHECK, format!("{listen} is free")), None),
        Err(error) => error,
    };

    if error.kind() == ErrorKind::AddrInUse {
        return diagnose_in_use(settings).await;
    }

    let diagnosis = match error.kind() {
        ErrorKind::AddrNotAvailable => Diagnosis::problem(
            CHECK,
            format!("no network interface of this machine has the address {}", listen.ip()),
            "choose another address with --listen",
        ),
        ErrorKind::PermissionDenied => {
            let detail = format!("this user may not listen on {listen}");
            Diagnosis::problem(CHECK, detail, "choose a port from 1024 up with --listen")
        }
        _ => Diagnosis::problem(
            CHECK,
            format!("cannot listen on {listen}: {error}"),
            "choose another address with --listen",
        ),
    };
    (diagnosis, None)
}

/// Checks the address of the Redis listener, if there is one. `is_serving` is whether a kvstore
/// server is running at the HTTP address.
pub(super) fn diagnose_redis(settings: &ServerSettings, is_serving: bool) -> Option<Diagnosis> {
    let address = settings.redis_address()?;
    let error = match TcpListener::bind(address) {
        Ok(_) => return Some(Diagnosis::ok(REDIS_CHECK, format!("{address} is free"))),
        Err(error) => error,
    };

    let advice = "choose another address with --redis-listen";
    if error.kind() != ErrorKind::AddrInUse {
        let detail = format!("cannot listen on {address}: {error}");
        return Some(Diagnosis::problem(REDIS_CHECK, detail, advice));
    }

    let holder = proc::holder_of_port(address.port());
    let by = holder.as_ref().map_or(String::new(), |process| format!(" by {process}"));
    let detail = format!("{address} is in use{by}");

    // The port is fine if the process that listens on it is the running kvstore server. Another
    // user's process cannot be identified, so both lookups return `None` for that user's server.
    // This also counts as a match.
    let is_held_by_server = is_serving && holder == proc::holder_of_port(settings.listen.port());
    Some(if is_held_by_server {
        Diagnosis::ok(REDIS_CHECK, detail)
    } else {
        Diagnosis::problem(REDIS_CHECK, detail, format!("stop that process, or {advice}"))
    })
}

async fn diagnose_in_use(settings: &ServerSettings) -> (Diagnosis, Option<Health>) {
    let listen = settings.listen;
    let holder_note =
        proc::holder_of_port(listen.port()).map_or(String::new(), |process| format!(", {process}"));

    let response = tokio::time::timeout(RESPONSE_TIMEOUT, request_health(settings)).await;
    let Ok(Ok(health)) = response else {
        let detail = format!("{listen} is in use by another program{holder_note}");
        let advice = "stop that process, or choose another address with --listen";
        return (Diagnosis::problem(CHECK, detail, advice), None);
    };

    let diagnosis = evaluate_health(&health, &format!("{listen}{holder_note}"));
    (diagnosis, Some(health))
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
    let url = format!("{}://{}", settings.scheme(), local_client_address(settings.listen));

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
