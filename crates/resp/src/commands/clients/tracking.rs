//! `CLIENT TRACKING`, `CACHING`, `TRACKINGINFO` and `GETREDIR`. They only read and change the
//! connection's settings, which `connection/tracking/` then puts into effect.

use std::sync::Arc;

use bytes::Bytes;
use kvstore_service::Permission;
use kvstore_structures::CommitRevisions;

use crate::{
    error::{CommandError, SYNTAX, display_bytes},
    handler::{
        arguments::{keyword, parse_integer, split},
        command::{CommandContext, CommandResult},
    },
    limits::{TRACKING_PREFIX_BYTES_MAX, TRACKING_PREFIXES_MAX},
    node::{
        client::ClientSettings,
        tracking::{
            options::{Prefixes, Redirect, TrackingMode, TrackingOptions, overlap},
            settings::TrackingSettings,
        },
    },
    protocol::reply::Reply,
};

/// The arguments of `CLIENT TRACKING` after `ON` or `OFF`.
#[derive(Default)]
struct TrackingArguments<'a> {
    redirect: Option<Redirect>,
    prefixes: Vec<&'a [u8]>,
    is_broadcast: bool,
    is_opt_in: bool,
    is_opt_out: bool,
    skips_own_writes: bool,
}

pub(super) fn tracking(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([switch], arguments) = split(arguments)?;
    let arguments = TrackingArguments::parse(context, arguments)?;

    match keyword(switch).as_str() {
        "on" => turn_on(context, arguments)?,
        "off" => context.settings_mut().tracking = None,
        _ => return Err(SYNTAX),
    }
    Ok(Reply::OK)
}

fn turn_on(
    context: &mut CommandContext<'_>,
    arguments: TrackingArguments<'_>,
) -> Result<(), CommandError> {
    let current = context.client.tracking.as_ref();
    let mode = arguments.mode(current.map(|tracking| &tracking.options.mode))?;

    context.view.caller().check(Permission::Read)?;
    context.node.service.check_change_feed()?;

    context.client.activity.outbox.clear_broken_redirect();

    let TrackingArguments { redirect, skips_own_writes, .. } = arguments;
    let own_commits = CommitRevisions::default();
    let options = Arc::new(TrackingOptions { mode, skips_own_writes, own_commits, redirect });

    let id = current.and_then(|tracking| tracking.id);
    let tracking = TrackingSettings { options, id, is_exception: false };
    context.settings_mut().tracking = Some(Box::new(tracking));
    Ok(())
}

impl<'a> TrackingArguments<'a> {
    fn parse(
        context: &CommandContext<'_>,
        mut arguments: &'a [Bytes],
    ) -> Result<Self, CommandError> {
        let mut parsed = Self::default();

        while let Some(option) = arguments.split_off_first() {
            match keyword(option).as_str() {
                "bcast" => parsed.is_broadcast = true,
                "optin" => parsed.is_opt_in = true,
                "optout" => parsed.is_opt_out = true,
                "noloop" => parsed.skips_own_writes = true,
                "prefix" => parsed.prefixes.push(arguments.split_off_first().ok_or(SYNTAX)?),
                "redirect" => {
                    let id = arguments.split_off_first().ok_or(SYNTAX)?;
                    if parsed.redirect.is_some() {
                        return Err(CommandError::text(
                            "ERR A client can only redirect to a single other client",
                        ));
                    }
                    parsed.redirect = Some(find_redirect(context, parse_integer(id)?)?);
                }
                _ => return Err(SYNTAX),
            }
        }
        Ok(parsed)
    }

    /// Returns the new mode of a connection. Like Redis, this refuses some changes of the mode.
    fn mode(&self, current: Option<&TrackingMode>) -> Result<TrackingMode, CommandError> {
        use TrackingMode::{AllReads, Broadcast, OptIn, OptOut};

        if !self.is_broadcast && !self.prefixes.is_empty() {
            return Err(CommandError::text("ERR PREFIX option requires BCAST mode to be enabled"));
        }
        if current.is_some_and(|mode| matches!(mode, Broadcast(_)) != self.is_broadcast) {
            return Err(CommandError::text(
                "ERR You can't switch BCAST mode on/off before disabling tracking for this client, \
                 and then re-enabling it with a different mode.",
            ));
        }
        if self.is_broadcast && (self.is_opt_in || self.is_opt_out) {
            return Err(CommandError::text("ERR OPTIN and OPTOUT are not compatible with BCAST"));
        }
        if self.is_opt_in && self.is_opt_out {
            return Err(CommandError::text(
                "ERR You can't specify both OPTIN mode and OPTOUT mode",
            ));
        }

        let opposite = if self.is_opt_in { OptOut } else { OptIn };
        if (self.is_opt_in || self.is_opt_out) && current == Some(&opposite) {
            return Err(CommandError::text(
                "ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, \
                 and then re-enabling it with a different mode.",
            ));
        }

        Ok(match current {
            Some(Broadcast(existing)) => Broadcast(self.add_prefixes(existing.clone())?),
            _ if self.is_broadcast => Broadcast(self.add_prefixes(Prefixes::default())?),
            _ if self.is_opt_in => OptIn,
            _ if self.is_opt_out => OptOut,
            _ => AllReads,
        })
    }

    fn add_prefixes(&self, mut prefixes: Prefixes) -> Result<Prefixes, CommandError> {
        // A broadcast without a prefix covers all keys, and so includes the earlier prefixes.
        if self.prefixes.is_empty() {
            prefixes = Prefixes::default();
            prefixes.insert(b"");
            return Ok(prefixes);
        }

        self.check_prefix_limits(&prefixes)?;
        let mut unchecked = self.prefixes.as_slice();
        while let Some(prefix) = unchecked.split_off_first() {
            if let Some(existing) = prefixes.overlapping(prefix) {
                return Err(overlap_error(prefix, "an existing prefix", existing));
            }
            if let Some(later) = unchecked.iter().find(|later| overlap(prefix, later)) {
                return Err(overlap_error(prefix, "another provided prefix", later));
            }
            prefixes.insert(prefix);
        }
        Ok(prefixes)
    }

    fn check_prefix_limits(&self, existing: &Prefixes) -> Result<(), CommandError> {
        let count = existing.as_slice().len() + self.prefixes.len();
        let existing_bytes: usize = existing.as_slice().iter().map(Bytes::len).sum();
        let new_bytes: usize = self.prefixes.iter().map(|prefix| prefix.len()).sum();

        if count > TRACKING_PREFIXES_MAX || existing_bytes + new_bytes > TRACKING_PREFIX_BYTES_MAX {
            let text = format!(
                "ERR a connection can track at most {TRACKING_PREFIXES_MAX} prefixes with \
                 {TRACKING_PREFIX_BYTES_MAX} bytes in total"
            );
            return Err(CommandError::over_limit("tracked prefixes", text));
        }
        Ok(())
    }
}

fn overlap_error(prefix: &[u8], description: &str, other: &[u8]) -> CommandError {
    format!(
        "ERR Prefix '{}' overlaps with {description} '{}'. Prefixes for a single client must not \
         overlap.",
        display_bytes(prefix),
        display_bytes(other),
    )
    .into()
}

/// Finds a connection of this node. It must have the same token, because invalidations name keys.
fn find_redirect(context: &CommandContext<'_>, id: i64) -> Result<Redirect, CommandError> {
    let id = id.cast_unsigned();
    match context.node.clients.lock().get(&id) {
        Some(target) if target.token == context.client.token => {
            Ok(Redirect { id, activity: Arc::clone(&target.activity) })
        }
        _ => Err(CommandError::text("ERR The client ID you want redirect to does not exist")),
    }
}

pub(super) fn caching(context: &mut CommandContext<'_>, answer: &[u8]) -> CommandResult {
    let Some(tracking) = &mut context.settings_mut().tracking else {
        return Err(CommandError::text(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN \
             or OPTOUT mode enabled",
        ));
    };

    match (keyword(answer).as_str(), &tracking.options.mode) {
        ("yes", TrackingMode::OptIn) | ("no", TrackingMode::OptOut) => {
            tracking.is_exception = true;
            Ok(Reply::OK)
        }
        ("yes", _) => Err(CommandError::text(
            "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.",
        )),
        ("no", _) => Err(CommandError::text(
            "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.",
        )),
        _ => Err(SYNTAX),
    }
}

pub(super) fn tracking_info(client: &ClientSettings) -> Reply {
    let prefixes = client.tracking.as_ref().and_then(|tracking| tracking.options.prefixes());
    let prefixes = prefixes.map(Prefixes::as_slice).unwrap_or_default();

    Reply::map([
        ("flags", Reply::Set(flags(client).into_iter().map(Reply::bulk).collect())),
        ("redirect", Reply::Integer(client.redirect_id())),
        ("prefixes", Reply::Array(prefixes.iter().cloned().map(Reply::Bulk).collect())),
    ])
}

fn flags(client: &ClientSettings) -> Vec<&'static str> {
    let Some(TrackingSettings { options, is_exception, .. }) = client.tracking.as_deref() else {
        return vec!["off"];
    };

    let mut flags = match options.mode {
        TrackingMode::AllReads => vec!["on"],
        TrackingMode::Broadcast(_) => vec!["on", "bcast"],
        TrackingMode::OptIn if *is_exception => vec!["on", "optin", "caching-yes"],
        TrackingMode::OptIn => vec!["on", "optin"],
        TrackingMode::OptOut if *is_exception => vec!["on", "optout", "caching-no"],
        TrackingMode::OptOut => vec!["on", "optout"],
    };
    if options.skips_own_writes {
        flags.push("noloop");
    }
    if client.has_broken_redirect() {
        flags.push("broken_redirect");
    }
    flags
}
