//! `kvstore token`: manages API tokens and their permissions.

use std::io::Write;

use clap::{Args, Subcommand, ValueEnum};
use kvstore_client::{Grant, NewToken};
use kvstore_text::escape;

use crate::{
    client_args::{hints::explain, server::ServerArgs},
    exit::Exit,
    terminal::streams,
};

/// Create, list and revoke API tokens
///
/// The server needs a root token (`KVSTORE_TOKEN`), which has all permissions except `reserve`,
/// before you can create other tokens.
#[derive(Debug, Args)]
pub(super) struct TokenCommand {
    #[command(subcommand)]
    action: TokenSubcommand,
}

#[derive(Debug, Subcommand)]
enum TokenSubcommand {
    /// Create a token and print it
    ///
    /// The token cannot be displayed again.
    Create(TokenCreateCommand),
    /// List the tokens
    ///
    /// Each line shows a token's name, permissions, prefixes, expiration and rate limit, followed
    /// by the permissions and prefixes of any additional grants.
    List(ServerArgs),
    /// Show the token that this command authenticates with
    ///
    /// The output has the same format as `kvstore token list`. No permission is required.
    Show(ServerArgs),
    /// Revoke a token
    ///
    /// All nodes reject the token within five seconds.
    Revoke(TokenRevokeCommand),
}

#[derive(Debug, Args)]
struct TokenCreateCommand {
    /// Token name: 1 to 64 letters, digits, hyphens or underscores
    name: String,

    /// Comma-separated permissions to grant
    #[arg(
        long,
        value_name = "PERMISSIONS",
        value_delimiter = ',',
        required_unless_present = "grant"
    )]
    rights: Vec<PermissionArg>,

    /// Restrict the token to keys with this prefix (repeatable)
    #[arg(long, value_name = "PREFIX", requires = "rights")]
    prefix: Vec<String>,

    /// Grant permissions on one prefix, or on all keys if you omit the prefix (repeatable)
    ///
    /// For example, `--grant read=team/ --grant write=team/ada/` lets the token read all of a
    /// team's keys but write only Ada's.
    #[arg(long, value_name = "PERMISSIONS[=PREFIX]", value_parser = parse_grant)]
    grant: Vec<Grant>,

    /// Lifetime of the token [default: unlimited]
    #[arg(long, value_name = "SECONDS")]
    ttl: Option<u64>,

    /// Maximum requests per second on each node [default: unlimited]
    #[arg(long, value_name = "N")]
    rate: Option<u32>,

    #[command(flatten)]
    server: ServerArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum PermissionArg {
    /// Read entries and watch their changes
    Read,
    /// Write and delete entries
    Write,
    /// Manage tokens, cluster membership and archive snapshots
    Admin,
    /// Read the metrics
    Metrics,
    /// Keep writing on a nearly full disk, as the workers of a job queue must
    Reserve,
}

impl PermissionArg {
    fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

#[derive(Debug, Args)]
struct TokenRevokeCommand {
    /// Name of the token to revoke
    name: String,
    #[command(flatten)]
    server: ServerArgs,
}

impl TokenCommand {
    pub(super) async fn run(self) -> anyhow::Result<Exit> {
        match self.action {
            TokenSubcommand::Create(command) => command.run().await?,
            TokenSubcommand::List(server) => list_tokens(&server).await?,
            TokenSubcommand::Show(server) => show_token(&server).await?,
            TokenSubcommand::Revoke(command) => command.run().await?,
        }
        Ok(Exit::Ok)
    }
}

impl TokenCreateCommand {
    async fn run(self) -> anyhow::Result<()> {
        let mut grants = self.grant;
        if !self.rights.is_empty() || !self.prefix.is_empty() {
            let rights = self.rights.into_iter().map(PermissionArg::name).collect();
            grants.insert(0, Grant { rights, prefixes: self.prefix });
        }
        let token = NewToken {
            name: self.name,
            grants,
            ttl: self.ttl,
            requests_per_second: self.rate,
            ..NewToken::default()
        };

        let created = self.server.client()?.create_token(&token).await.map_err(explain)?;
        writeln!(streams::stdout(), "{}", escape(created.token.unwrap_or_default().as_bytes()))?;
        Ok(())
    }
}

impl TokenRevokeCommand {
    async fn run(self) -> anyhow::Result<()> {
        self.server.client()?.revoke_token(&self.name).await.map_err(explain)?;
        writeln!(streams::stdout(), "{} is revoked", escape(self.name.as_bytes()))?;
        Ok(())
    }
}

async fn list_tokens(server: &ServerArgs) -> anyhow::Result<()> {
    let tokens = server.client()?.tokens().await.map_err(explain)?;

    for token in tokens {
        let line =
            format_token(token.name, &token.grants, token.expires_at, token.requests_per_second);
        writeln!(streams::stdout(), "{line}")?;
    }
    Ok(())
}

async fn show_token(server: &ServerArgs) -> anyhow::Result<()> {
    let access = server.client()?.access().await.map_err(explain)?;
    let line =
        format_token(access.name, &access.grants, access.expires_at, access.requests_per_second);
    writeln!(streams::stdout(), "{line}")?;
    Ok(())
}

fn parse_grant(text: &str) -> Result<Grant, String> {
    let (rights, prefix) = match text.split_once('=') {
        Some((rights, prefix)) => (rights, Some(prefix)),
        None => (text, None),
    };

    // An empty prefix may come from an unset shell variable, so it must not grant access to all
    // keys.
    if prefix == Some("") {
        return Err("the prefix is empty; to grant access to all keys, omit the =".to_owned());
    }

    Ok(Grant {
        rights: rights.split(',').map(parse_permission).collect::<Result<_, _>>()?,
        prefixes: prefix.map(str::to_owned).into_iter().collect(),
    })
}

fn parse_permission(name: &str) -> Result<String, String> {
    let ignore_case = false;
    match PermissionArg::from_str(name, ignore_case) {
        Ok(permission) => Ok(permission.name()),
        Err(_) => Err(format!(
            "{name:?} is not one of read, write, admin, metrics or reserve; a grant looks like \
             read,write=team/"
        )),
    }
}

/// Formats a token as tab-separated fields. Additional grants come last, so that the first five
/// fields have the same meaning for every token.
fn format_token(
    name: String,
    grants: &[Grant],
    expires_at: Option<String>,
    rate: Option<u32>,
) -> String {
    let mut grant_fields =
        grants.iter().map(|grant| [grant.rights.join(","), grant.prefixes.join(",")]);
    let [rights, prefixes] = grant_fields.next().unwrap_or_default();
    let additional_grants = grant_fields.flatten();

    let expires_at = expires_at.unwrap_or_else(|| "-".to_owned());
    let rate = rate.map_or_else(|| "-".to_owned(), |rate| rate.to_string());

    let fields = [name, rights, prefixes, expires_at, rate].into_iter().chain(additional_grants);
    fields.map(|field| escape(field.as_bytes())).collect::<Vec<_>>().join("\t")
}
