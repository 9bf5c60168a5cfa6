//! Reads and stores a server's libraries of Redis functions, through its Redis commands over HTTP.

use kvstore_client::{Client, ClientError};
use serde_json::Value;

/// The status from a server that was started without Redis commands.
const NOT_IMPLEMENTED: u16 = 501;

/// A library on a server.
#[derive(Debug)]
#[non_exhaustive]
pub struct ServerLibrary {
    pub name: String,
    pub code: String,
}

/// Returns all libraries of a server.
///
/// # Errors
/// Fails if the request fails, unless that shows that the server cannot have libraries.
pub async fn read_libraries(client: &Client) -> Result<Vec<ServerLibrary>, ClientError> {
    let reply = match client.redis(&["FUNCTION", "LIST", "WITHCODE"]).await {
        Ok(reply) => reply,
        Err(error) if error.status() == Some(NOT_IMPLEMENTED) => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };

    let libraries = reply.as_array().and_then(|items| items.iter().map(parse_library).collect());
    libraries.ok_or_else(|| ClientError::BadAnswer("the list of libraries is invalid".into()))
}

/// Adds libraries, or replaces those with the same names. Returns the index and the error of each
/// library that the server has rejected. Repeating this call is harmless.
///
/// # Errors
/// Fails if a request fails for any other reason.
pub async fn store_libraries(
    client: &Client,
    codes: &[&str],
) -> Result<Vec<(usize, ClientError)>, ClientError> {
    if codes.is_empty() {
        return Ok(Vec::new());
    }

    // One command for all libraries also works if a function has moved between them.
    match client.redis(&[&["FUNCTION", "IMPORT"], codes].concat()).await {
        Ok(_) => return Ok(Vec::new()),
        Err(error) if is_rejection(&error) => {}
        Err(error) => return Err(error),
    }

    // Separate commands find the libraries that the server rejects, and store the others.
    let mut rejected = Vec::new();
    for (index, code) in codes.iter().enumerate() {
        match client.redis(&["FUNCTION", "LOAD", "REPLACE", code]).await {
            Ok(_) => {}
            Err(error) if is_rejection(&error) => rejected.push((index, error)),
            Err(error) => return Err(error),
        }
    }
    Ok(rejected)
}

fn is_rejection(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused { .. }) && !error.is_retryable()
}

/// Parses an array in which the names and the values of a library's fields alternate.
fn parse_library(fields: &Value) -> Option<ServerLibrary> {
    let (pairs, _) = fields.as_array()?.as_chunks();
    let text_of = |wanted: &str| {
        let [_, value] = pairs.iter().find(|[name, _]| name == wanted)?;
        value.as_str().map(str::to_owned)
    };

    Some(ServerLibrary { name: text_of("library_name")?, code: text_of("library_code")? })
}
