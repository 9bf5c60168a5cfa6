//! Checks whether the address of the Redis listener is free, or is in use by the running server.

use std::{
    io::ErrorKind,
    net::{SocketAddr, TcpListener},
};

use super::{diagnosis::Diagnosis, proc};
use crate::settings::ServerSettings;

const CHECK: &str = "redis-port";
const CHOOSE_ANOTHER: &str = "choose another address with --redis-listen";

/// Returns `None` if there is no Redis listener. `is_serving` is whether a kvstore server is
/// running at the HTTP address.
pub(super) fn diagnose(settings: &ServerSettings, is_serving: bool) -> Option<Diagnosis> {
    let address = settings.redis_address()?;
    let diagnosis = match TcpListener::bind(address) {
        Ok(_) => Diagnosis::ok(CHECK, format!("{address} is free")),
        Err(error) if error.kind() == ErrorKind::AddrInUse => {
            diagnose_in_use(address, settings, is_serving)
        }
        Err(error) => Diagnosis::problem(
            CHECK,
            format!("cannot listen on {address}: {error}"),
            CHOOSE_ANOTHER,
        ),
    };
    Some(diagnosis)
}

fn diagnose_in_use(address: SocketAddr, settings: &ServerSettings, is_serving: bool) -> Diagnosis {
    let holder = proc::holder_of_port(address.port());
    let detail = match &holder {
        Some(process) => format!("{address} is in use by {process}"),
        None => format!("{address} is in use"),
    };

    // Another user's process cannot be identified, so both lookups return `None` for that user's
    // server. This also counts as a match.
    let is_held_by_server = is_serving && holder == proc::holder_of_port(settings.listen.port());
    if is_held_by_server {
        return Diagnosis::ok(CHECK, detail);
    }
    Diagnosis::problem(CHECK, detail, format!("stop that process, or {CHOOSE_ANOTHER}"))
}
