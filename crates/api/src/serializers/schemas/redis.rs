//! The OpenAPI schemas of the operations that run Redis commands.

use serde::Serialize;
use utoipa::ToSchema;

/// A command name or an argument. A number or a boolean is passed as its JSON text. Binary data is
/// an object such as `{"base64": "/wA="}`.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
pub(crate) enum RedisArgument {
    Text(String),
    Number(f64),
    Boolean(bool),
    Binary(RedisBinaryArgument),
}

/// An argument that consists of arbitrary bytes.
#[derive(Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RedisBinaryArgument {
    /// The bytes in standard base64 with padding.
    #[schema(example = "/wA=")]
    base64: String,
}

/// A command name followed by its arguments.
#[derive(Serialize, ToSchema)]
pub(crate) struct RedisCommand(Vec<RedisArgument>);

/// One or more commands, in the order in which they run.
#[derive(Serialize, ToSchema)]
pub(crate) struct RedisCommands(Vec<RedisCommand>);

/// The reply to one command, which has either `result` or `error`.
#[derive(Serialize, ToSchema)]
pub(crate) struct RedisReply {
    /// A string, an integer, null or an array, as in RESP2. Without `Upstash-Encoding`, a string that
    /// is not valid UTF-8 is an object such as `{"base64": "/wA="}`.
    #[schema(required = false)]
    result: serde_json::Value,
    /// The Redis error, which starts with a code such as `WRONGTYPE`.
    #[schema(required = false, nullable = false)]
    error: Option<String>,
}
