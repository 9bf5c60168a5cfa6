//! Connection commands: `HELLO`, `AUTH`, `SELECT`, `CLIENT`, `READONLY` and `READWRITE`.

mod other_clients;
mod tracking;

use bytes::Bytes;
use kvstore_service::AuthenticationFailure;
use kvstore_types::Consistency;

pub(super) use self::other_clients::concerns_other_clients;
use crate::{
    data::databases::DatabaseNumber,
    error::{CommandError, SYNTAX, display_bytes},
    handler::{
        arguments::{keyword, split},
        command::{CommandContext, CommandResult},
        subcommands::Subcommands,
    },
    limits::CLIENT_NAME_BYTES_MAX,
    node::{REDIS_VERSION, client::ReplyMode},
    protocol::{
        numbers::integer,
        reply::{Reply, RespVersion},
    },
};

/// The subcommands of `CLIENT`. As in Redis, an arity counts the command, the subcommand and their
/// arguments, and a negative arity is a minimum. For example, -3 means at least three words.
pub(super) const CLIENT: Subcommands = Subcommands {
    command: "client",
    arities: &[
        ("id", 2),
        ("info", 2),
        ("list", -2),
        ("kill", -3),
        ("unblock", -3),
        ("getname", 2),
        ("setname", 3),
        ("setinfo", 4),
        ("reply", 3),
        ("no-evict", 3),
        ("no-touch", 3),
        ("tracking", -3),
        ("caching", 3),
        ("trackinginfo", 2),
        ("getredir", 2),
    ],
};

const WRONG_PASSWORD: CommandError =
    CommandError::text("WRONGPASS invalid username-password pair or user is disabled.");

/// Authenticates the connection. The password is a token, and the user must be `default` or the
/// token's name.
fn authenticate(
    context: &mut CommandContext<'_>,
    user: &[u8],
    password: &[u8],
) -> Result<(), CommandError> {
    let caller = match context.node.service.token_cache().caller(Some(password)) {
        Err(AuthenticationFailure::Unknown) => return Err(WRONG_PASSWORD),
        caller => caller?,
    };

    if user != b"default" && user != caller.name().as_bytes() {
        return Err(WRONG_PASSWORD);
    }

    // A server without tokens accepts any password and does not store it.
    let has_tokens = context.node.service.token_cache().has_root();
    context.settings_mut().token = has_tokens.then(|| password.into());
    context.settings_mut().user = caller.name().into();
    Ok(())
}

pub(super) fn auth(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let (user, password): (&[u8], _) = match arguments {
        [password] => {
            let needs_no_token = context.node.service.token_cache().caller(None).is_ok();
            if needs_no_token {
                return Err(CommandError::text(
                    "ERR AUTH <password> called without any password configured for the default \
                     user. Are you sure your configuration is correct?",
                ));
            }
            (b"default", password)
        }
        [user, password] => (user, password),
        _ => return Err(SYNTAX),
    };

    authenticate(context, user, password)?;
    Ok(Reply::OK)
}

pub(super) fn hello(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let version = match arguments.first() {
        Some(version) => parse_version(version)?,
        None => context.client.version,
    };
    let options = HelloOptions::parse(arguments.get(1..).unwrap_or_default())?;

    if let Some((user, password)) = options.credentials {
        authenticate(context, user, password)?;
    }
    check_hello_authenticated(context)?;

    if let Some(name) = options.client_name {
        context.settings_mut().name = name;
    }
    context.settings_mut().version = version;

    Ok(Reply::map([
        ("server", Reply::bulk("redis")),
        ("version", Reply::bulk(REDIS_VERSION)),
        ("proto", Reply::Integer(version as i64)),
        ("id", Reply::Integer(context.client.id.cast_signed())),
        ("mode", Reply::bulk("standalone")),
        ("role", Reply::bulk("master")),
        ("modules", Reply::Array(Vec::new())),
    ]))
}

/// The arguments of `HELLO` after the protocol version.
#[derive(Default)]
struct HelloOptions<'a> {
    /// The user and the password.
    credentials: Option<(&'a Bytes, &'a Bytes)>,
    client_name: Option<Box<str>>,
}

impl<'a> HelloOptions<'a> {
    fn parse(mut arguments: &'a [Bytes]) -> Result<Self, CommandError> {
        let mut options = Self::default();

        while let [option, rest @ ..] = arguments {
            arguments = match (keyword(option).as_str(), rest) {
                ("auth", [user, password, rest @ ..]) => {
                    options.credentials = Some((user, password));
                    rest
                }
                ("setname", [name, rest @ ..]) => {
                    options.client_name = Some(parse_label("Client names", name)?);
                    rest
                }
                _ => {
                    let option = display_bytes(option);
                    return Err(format!("ERR Syntax error in HELLO option '{option}'").into());
                }
            };
        }

        Ok(options)
    }
}

fn parse_version(argument: &[u8]) -> Result<RespVersion, CommandError> {
    match integer(argument) {
        Some(2) => Ok(RespVersion::Resp2),
        Some(3) => Ok(RespVersion::Resp3),
        Some(_) => Err(CommandError::text("NOPROTO unsupported protocol version")),
        None => Err(CommandError::text("ERR Protocol version is not an integer or out of range")),
    }
}

fn check_hello_authenticated(context: &CommandContext<'_>) -> Result<(), CommandError> {
    match context.node.service.token_cache().caller(context.client.token.as_deref()) {
        Ok(_) => Ok(()),
        Err(AuthenticationFailure::NoToken | AuthenticationFailure::Unknown) => {
            Err(CommandError::text(
                "NOAUTH HELLO must be called with the client already authenticated, otherwise the \
                 HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client \
                 and select the RESP protocol version at the same time",
            ))
        }
        Err(failure) => Err(failure.into()),
    }
}

pub(super) fn select(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([number], _) = split(arguments)?;
    context.settings_mut().database = DatabaseNumber::parse(number)?;
    Ok(Reply::OK)
}

pub(super) fn readonly(context: &mut CommandContext<'_>, _: &[Bytes]) -> CommandResult {
    context.settings_mut().consistency = Consistency::Stale;
    Ok(Reply::OK)
}

pub(super) fn readwrite(context: &mut CommandContext<'_>, _: &[Bytes]) -> CommandResult {
    context.settings_mut().consistency = Consistency::Linearizable;
    Ok(Reply::OK)
}

/// Validates a string that will appear in the output of `CLIENT LIST`.
fn parse_label(description: &str, text: &[u8]) -> Result<Box<str>, CommandError> {
    if text.len() > CLIENT_NAME_BYTES_MAX {
        let text = format!("ERR {description} cannot be longer than {CLIENT_NAME_BYTES_MAX} bytes");
        return Err(text.into());
    }

    if !text.iter().all(u8::is_ascii_graphic) {
        let text =
            format!("ERR {description} cannot contain spaces, newlines or special characters.");
        return Err(text.into());
    }

    Ok(String::from_utf8_lossy(text).into())
}

fn parse_on_off(argument: &[u8]) -> Result<bool, CommandError> {
    match keyword(argument).as_str() {
        "on" => Ok(true),
        "off" => Ok(false),
        _ => Err(SYNTAX),
    }
}

pub(super) fn client(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([subcommand], arguments) = split(arguments)?;
    let client = context.settings_mut();

    match (keyword(subcommand).as_str(), arguments) {
        ("id", []) => Ok(Reply::Integer(client.id.cast_signed())),
        ("info", []) => Ok(Reply::text(context.client.info_line(context.node.address))),
        ("list", filter) => other_clients::list(context, filter),
        ("kill", [_, ..]) => other_clients::kill(context, arguments),
        ("unblock", [id]) => other_clients::unblock(context, id, None),
        ("unblock", [id, reason]) => other_clients::unblock(context, id, Some(reason)),
        ("getname", []) => Ok(if client.name.is_empty() {
            Reply::Null
        } else {
            Reply::bulk(client.name.to_string())
        }),
        ("setname", [name]) => {
            client.name = parse_label("Client names", name)?;
            Ok(Reply::OK)
        }
        ("setinfo", [attribute, value]) => set_library_info(context, attribute, value),
        ("reply", [mode]) => {
            client.reply_mode = next_reply_mode(client.reply_mode, mode)?;
            Ok(Reply::OK)
        }
        ("no-evict", [mode]) => {
            client.no_evict = parse_on_off(mode)?;
            Ok(Reply::OK)
        }
        // Eviction goes by the time of the last write, so there is no access time to update.
        ("no-touch", [mode]) => parse_on_off(mode).map(|_| Reply::OK),
        ("tracking", [_, ..]) => tracking::tracking(context, arguments),
        ("caching", [answer]) => tracking::caching(context, answer),
        ("trackinginfo", []) => Ok(tracking::tracking_info(client)),
        ("getredir", []) => Ok(Reply::Integer(client.redirect_id())),
        // This replies to `CLIENT HELP`, and returns an error for anything else.
        _ => CLIENT.other(subcommand, arguments.len()),
    }
}

/// Implements `CLIENT SETINFO`.
fn set_library_info(
    context: &mut CommandContext<'_>,
    attribute: &[u8],
    value: &[u8],
) -> CommandResult {
    let client = context.settings_mut();
    match keyword(attribute).as_str() {
        "lib-name" => client.library = parse_label("lib-name", value)?,
        "lib-ver" => client.library_version = parse_label("lib-ver", value)?,
        _ => {
            let attribute = display_bytes(attribute);
            return Err(format!("ERR Unrecognized option '{attribute}'").into());
        }
    }

    Ok(Reply::OK)
}

/// Returns the mode of a connection after `CLIENT REPLY` with this argument.
fn next_reply_mode(current: ReplyMode, argument: &[u8]) -> Result<ReplyMode, CommandError> {
    if keyword(argument) != "skip" {
        return Ok(if parse_on_off(argument)? { ReplyMode::On } else { ReplyMode::Off });
    }

    // `SKIP` omits two replies: the reply to this command and the reply to the next one.
    Ok(if current == ReplyMode::Off { ReplyMode::Off } else { ReplyMode::Skip(2) })
}
