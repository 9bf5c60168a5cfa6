//! Sends calls to one node over either protocol, and converts the replies to the model's notation.
//! A write is never retried.

use std::time::{Duration, Instant};

use kvstore_client::{
    AppendOptions, ClientError, DeleteOptions, PatchOptions, PutOptions, WriteOutcome,
};
use kvstore_types::{CollectionKind, Edit, Expiry, Key};
use redis::AsyncConnectionConfig;
use redis::aio::{ConnectionLike as _, MultiplexedConnection};
use serde_json::{Value, json};

use super::commands::{self, ADMITTED_MAX};
use super::episode::{CallOutcome, ModelCall, ModelOperation, Route};
use super::field_ttls::{self, SOON};
use super::keyspace::MODELED_ERRORS;
use crate::server::NodeClients;

/// A request that times out has an unknown outcome.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const PADDING_BYTES: usize = 6_000;
/// No episode adds this many elements.
const PAGE_ELEMENTS: usize = 1_000;

/// Runs each argument as a command.
const COMMANDS_SCRIPT: &str = "
    local replies = {}
    for i, command in ipairs(ARGV) do
        local reply = redis.pcall(unpack(cjson.decode(command)))
        replies[i] = type(reply) == 'table' and reply.err or reply
    end
    return replies";

/// A sliding-window limiter. Other commands trim its window, so that the model needs no clock. The
/// member includes the node's number, because `TIME` is unique only within one node.
const LIMITER_SCRIPT: &str = "
    if redis.call('ZCARD', KEYS[1]) >= tonumber(ARGV[1]) then return false end
    local time = redis.call('TIME')
    redis.call('ZADD', KEYS[1], time[1], time[1] .. '.' .. time[2] .. '/' .. ARGV[2])
    return redis.call('ZCARD', KEYS[1])";

pub(super) struct ModelClient {
    number: usize,
    node: usize,
    clients: NodeClients,
    connection: Option<MultiplexedConnection>,
    /// The start of the history.
    epoch: Instant,
}

impl ModelClient {
    /// Returns an endless sequence of clients that use the nodes in turn.
    pub(super) fn sequence(nodes: &[NodeClients], epoch: Instant) -> impl Iterator<Item = Self> {
        nodes.iter().cloned().enumerate().cycle().enumerate().map(
            move |(number, (node, clients))| Self {
                number,
                node,
                clients,
                connection: None,
                epoch,
            },
        )
    }

    /// Sends the calls for the keys under `prefix`. Only a pipeline can have several calls.
    pub(super) async fn send(
        &mut self,
        prefix: &str,
        route: Route,
        calls: Vec<ModelCall>,
    ) -> Vec<ModelOperation> {
        let invoked = self.now();
        let request = async {
            match (route, calls.as_slice()) {
                (Route::Rest | Route::RedisOverHttp, [call]) => {
                    Some(vec![self.send_http(prefix, route, call).await])
                }
                _ => self.send_redis(prefix, &calls).await,
            }
        };
        let outcomes = tokio::time::timeout(REQUEST_TIMEOUT, request).await.ok().flatten();
        let mut outcomes = outcomes.into_iter().flatten();
        // A report identifies an operation by its response time, so each one gets its own.
        let operations = calls.into_iter().zip(self.now()..).map(|(call, returned)| {
            let outcome = match outcomes.next().unwrap_or(CallOutcome::Unknown) {
                CallOutcome::Reply(reply) => CallOutcome::Reply(abbreviate(prefix, reply)),
                failure => failure,
            };
            let (client, node) = (self.number, self.node);
            ModelOperation { client, node, route, call, outcome, invoked, returned }
        });
        operations.collect()
    }

    /// Returns `None` if the connection was lost.
    async fn send_redis(&mut self, prefix: &str, calls: &[ModelCall]) -> Option<Vec<CallOutcome>> {
        let config = AsyncConnectionConfig::new().set_response_timeout(None);
        let connection = match self.connection.take() {
            Some(connection) => Ok(connection),
            None => self.clients.redis.get_multiplexed_async_connection_with_config(&config).await,
        };
        let mut connection = match connection {
            Ok(connection) => connection,
            Err(error) => {
                return Some(vec![CallOutcome::NotApplied(error.to_string()); calls.len()]);
            }
        };
        let mut pipeline = redis::pipe();
        let mut reply_indexes = Vec::new();
        for call in calls {
            for words in self.encode(prefix, call) {
                pipeline.add_command(redis::Cmd::new()).arg(words);
            }
            reply_indexes.push(pipeline.len() - 1);
        }
        let replies = connection.req_packed_commands(&pipeline, 0, pipeline.len()).await.ok()?;
        self.connection = Some(connection);
        let outcome = |reply: &redis::Value| match (reply, to_json(reply)) {
            (redis::Value::ServerError(_), Value::String(error)) => error_outcome(&error),
            (_, reply) => CallOutcome::Reply(reply),
        };
        reply_indexes.into_iter().map(|index| replies.get(index).map(outcome)).collect()
    }

    /// Returns the number of fields in a hash, including the expired fields that have not been
    /// reclaimed. Returns `None` if the key does not exist.
    pub(super) async fn stored_fields(&self, key: &Key) -> anyhow::Result<Option<usize>> {
        // Only a page that is addressed by its position counts the expired fields.
        match self.clients.http.read_elements(key, Some("@0"), 1).await {
            Ok(page) => return Ok(page.map(|page| page.length as usize)),
            // The hash is a JSON object.
            Err(error) if error.status() == Some(409) => {}
            Err(error) => return Err(error.into()),
        }

        let Some(entry) = self.clients.http.get_raw(key).await? else { return Ok(None) };
        let fields: serde_json::Map<String, Value> = serde_json::from_slice(&entry.value)?;
        Ok(Some(fields.len()))
    }

    async fn send_http(&self, prefix: &str, route: Route, call: &ModelCall) -> CallOutcome {
        let words = self.encode(prefix, call).concat();
        let words: Vec<_> = words.iter().map(String::as_str).collect();
        let result = match (route, words.as_slice()) {
            (Route::Rest, [name, key, arguments @ ..]) => {
                self.send_rest(name, key, arguments).await
            }
            _ => self.clients.http.redis(&words).await.map_err(Into::into),
        };
        result.map(CallOutcome::Reply).unwrap_or_else(|error| match error.downcast_ref() {
            Some(ClientError::Refused { problem }) if problem.status != 429 => {
                error_outcome(&problem.detail)
            }
            Some(ClientError::BadAnswer(_)) | None => CallOutcome::Reply(json!(error.to_string())),
            Some(error) if error.outcome() == WriteOutcome::NotApplied => {
                CallOutcome::NotApplied(error.to_string())
            }
            Some(_) => CallOutcome::Unknown,
        })
    }

    async fn send_rest(&self, name: &str, key: &str, arguments: &[&str]) -> anyhow::Result<Value> {
        let http = &self.clients.http;
        let key = &Key::new(key)?;
        Ok(match name {
            "GET" => {
                let entry = http.get_raw(key).await?;
                json!(entry.as_ref().map(|entry| String::from_utf8_lossy(&entry.value)))
            }
            "SET" => {
                http.put(key, bytes::Bytes::from(arguments.concat()), &PutOptions::default())
                    .await?;
                json!("OK")
            }
            "INCR" => {
                let options = PatchOptions::default();
                let patched = http.patch(key, &Edit::Increment(1), Expiry::Keep, &options).await?;
                serde_json::from_slice(&patched.entry.value.unwrap_or_default())?
            }
            "DEL" => json!(u8::from(http.delete(key, &DeleteOptions::default()).await?)),
            "LPUSH" | "RPUSH" => {
                let mut options = AppendOptions::default();
                options.at_front = name == "LPUSH";
                let elements = serde_json::value::to_raw_value(arguments)?;
                let append = http.append_elements(key, CollectionKind::List, &elements, &options);
                json!(append.await?.length)
            }
            "LRANGE" => {
                let page = http.read_elements(key, None, PAGE_ELEMENTS).await?;
                json!(page.map(|page| page.elements).unwrap_or_default())
            }
            _ => json!(http.read_elements(key, None, 1).await?.map_or(0, |page| page.length)),
        })
    }

    /// Returns the Redis commands for a call. The reply to the last one is the call's reply.
    fn encode(&self, prefix: &str, call: &ModelCall) -> Vec<Vec<String>> {
        let words = |command: &str| expand(prefix, command);
        let eval = |script: &str, arguments: &str| {
            [words("EVAL"), vec![script.to_owned()], words(arguments)].concat()
        };
        let commands = call.commands().iter().map(|command| words(command));
        match call {
            ModelCall::Command(command) if commands::name(command) == "LIMIT" => {
                vec![eval(LIMITER_SCRIPT, &format!("1 @a {ADMITTED_MAX} {}", self.node))]
            }
            ModelCall::Command(_) => commands.collect(),
            ModelCall::Multi(_) => {
                [words("MULTI")].into_iter().chain(commands).chain([words("EXEC")]).collect()
            }
            ModelCall::Script(_) => {
                let mut script = eval(COMMANDS_SCRIPT, "2 @a @b");
                script.extend(commands.map(|command| json!(command).to_string()));
                vec![script]
            }
        }
    }

    fn now(&self) -> u64 {
        u64::try_from(self.epoch.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }
}

/// Returns the routes that can carry these calls.
pub(super) fn routes(calls: &[ModelCall]) -> &'static [Route] {
    let has_rest_route = |command: &str| match commands::name(command) {
        "GET" | "SET" | "INCR" | "LPUSH" | "RPUSH" | "LRANGE" | "SCARD" | "ZCARD" | "XLEN" => true,
        _ => matches!(command, "DEL @a" | "DEL @b"),
    };
    match calls {
        [ModelCall::Multi(_)] => &[Route::Redis],
        [ModelCall::Command(command)] if commands::is_blocking(command) => &[Route::Redis],
        [ModelCall::Command(command)] if has_rest_route(command) => {
            &[Route::Redis, Route::RedisOverHttp, Route::Rest]
        }
        [_] => &[Route::Redis, Route::RedisOverHttp],
        _ => &[Route::Pipeline],
    }
}

fn error_outcome(error: &str) -> CallOutcome {
    match error.split(' ').next() {
        Some("UNKNOWN") => CallOutcome::Unknown,
        Some("TRYAGAIN" | "CLUSTERDOWN" | "OOM" | "READONLY" | "EXECABORT") => {
            CallOutcome::NotApplied(error.to_owned())
        }
        // A paused node can make any transaction exceed its time limit.
        _ if error.contains("ran for too long") => CallOutcome::NotApplied(error.to_owned()),
        _ => CallOutcome::Reply(json!(error)),
    }
}

fn to_json(reply: &redis::Value) -> Value {
    match reply {
        redis::Value::Nil => Value::Null,
        redis::Value::Okay => json!("OK"),
        redis::Value::Int(number) => json!(number),
        redis::Value::BulkString(bytes) => json!(String::from_utf8_lossy(bytes)),
        redis::Value::Array(replies) => replies.iter().map(to_json).collect(),
        redis::Value::ServerError(error) => {
            json!(format!("{} {}", error.code(), error.details().unwrap_or_default()))
        }
        other => json!(format!("{other:?}")),
    }
}

/// Splits a command into words, and adds the prefix to keys and the padding to large values.
fn expand(prefix: &str, command: &str) -> Vec<String> {
    let words = command.split(' ').map(|word| match word.as_bytes() {
        [b'@', ..] => format!("{prefix}{word}"),
        [_, .., b'+'] => format!("{word}{}", ".".repeat(PADDING_BYTES)),
        _ => word.to_owned(),
    });
    words.collect()
}

/// Reverses [`expand`] in a reply, shortens the errors that the model predicts, and hides the
/// deadlines that depend on the clock.
fn abbreviate(prefix: &str, reply: Value) -> Value {
    match reply {
        Value::Array(replies) => {
            replies.into_iter().map(|reply| abbreviate(prefix, reply)).collect()
        }
        Value::String(text) => {
            let error = MODELED_ERRORS.into_iter().find(|error| text.starts_with(error));
            let value = text.strip_suffix(&".".repeat(PADDING_BYTES));
            json!(error.or(value).or(text.strip_prefix(prefix)).unwrap_or(&text))
        }
        Value::Number(number) if number.as_u64().is_some_and(field_ttls::is_soon) => json!(SOON),
        other => other,
    }
}
