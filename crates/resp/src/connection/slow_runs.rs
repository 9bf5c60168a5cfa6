//! Describes a run for the slow log.

use kvstore_service::SlowRequest;

use crate::{
    connection::request::RespRequest,
    data::databases::DatabaseNumber,
    handler::properties::{CommandKind, KeyPositions},
    node::client::ClientSettings,
};

/// The commands of a run are not timed separately, so the entry names the first one of the kind
/// that is most likely to be slow.
#[cold]
pub(crate) fn describe(
    protocol: &'static str,
    requests: &[RespRequest<'_>],
    client: &ClientSettings,
    first_database: DatabaseNumber,
) -> SlowRequest {
    let suspect = requests.iter().enumerate().min_by_key(|(_, request)| slowness_rank(request));
    let (index, suspect) = suspect.unzip();

    // A `SELECT` earlier in the run changes the database of the suspect's key.
    let earlier = requests.iter().take(index.unwrap_or(0)).filter_map(RespRequest::call);
    let database = earlier.fold(first_database, |database, call| call.database_after(database));
    let key = suspect.and_then(|request| first_key(request, database));

    SlowRequest {
        protocol,
        operation: suspect.map_or("unknown", RespRequest::name),
        key,
        client: client.peer,
        client_name: (!client.name.is_empty()).then(|| client.name.to_string()),
        token: if client.user.is_empty() { "-" } else { &client.user }.into(),
        commands: requests.len(),
    }
}

/// Returns a lower rank for a command that is more likely to be slow.
fn slowness_rank(request: &RespRequest<'_>) -> u8 {
    let Some(spec) = request.valid_spec() else { return 4 };
    let has_keys = spec.keys != KeyPositions::None;

    if spec.kind == CommandKind::Script {
        0
    } else if has_keys && spec.kind != CommandKind::Get {
        1
    } else if has_keys {
        2
    } else if spec.uses_store() {
        3
    } else {
        4
    }
}

fn first_key(request: &RespRequest<'_>, database: DatabaseNumber) -> Option<String> {
    let call = request.call()?;
    let name = call.spec.key_names(&call.arguments).next()?;
    Some(database.key_text(name).ok()?.into_owned())
}
