//! Implements `INFO`, which client libraries and monitoring tools send.

mod constants;
mod process;

use std::sync::atomic::Ordering;

use bytes::Bytes;
use kvstore_types::Timestamp;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use self::{
    constants::constant_lines,
    process::{cpu_section, memory_section},
};
use crate::{
    commands::keys::scan,
    data::databases::DatabaseNumber,
    error::CommandError,
    handler::command::{CommandContext, CommandResult},
    node::{
        REDIS_VERSION,
        channels::SubscriptionKind,
        keyspace::KeyCount,
        metrics::{INPUT_LIMIT_DISCONNECTS, OUTPUT_LIMIT_DISCONNECTS, RECEIVED_BYTES, SENT_BYTES},
        state::RespNode,
        tracking::table::TrackingCounts,
        traffic_rates::Traffic,
    },
    protocol::reply::Reply,
};

const SECONDS_PER_DAY: u64 = 86_400;
/// The characters that parsers would take for the structure of a line.
const SEPARATORS: &AsciiSet = &CONTROLS.add(b'%').add(b',').add(b'=').add(b' ');
/// An empty Keyspace section would mean that there are no keys. Parsers skip this comment.
const NOT_COUNTED_LINE: &str = "# The keys have not been counted yet\n";
const STILL_COUNTING: CommandError =
    CommandError::text("TRYAGAIN the keys are being counted in the background; try again later");

/// Determines how `INFO` obtains the numbers in its Keyspace section.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyCounts {
    /// The client requested the section explicitly, so all keys are counted, unless they are known
    /// to be too many for that.
    Exact,
    /// Clients and monitoring tools poll these forms, so estimates are used.
    Estimated,
    Omitted,
}

impl KeyCounts {
    pub(crate) fn from_arguments(arguments: &[Bytes]) -> Self {
        if requests_section(arguments, &["keyspace"]) {
            Self::Exact
        } else if arguments.is_empty()
            || requests_section(arguments, &["default", "all", "everything"])
        {
            Self::Estimated
        } else {
            Self::Omitted
        }
    }
}

fn requests_section(arguments: &[Bytes], sections: &[&str]) -> bool {
    arguments.iter().any(|argument| {
        sections.iter().any(|section| argument.eq_ignore_ascii_case(section.as_bytes()))
    })
}

pub(crate) fn info(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let node = context.node;
    let now = node.service.store_clock();

    let mut sections = vec![
        ("Server", server_section(node, now)),
        ("Clients", clients_section(node)),
        (
            "Memory",
            memory_section(super::eviction_policy(context))
                + &scripts_lines(node)
                + &cache_line(node),
        ),
        ("Persistence", persistence_section(node, now)),
        ("Stats", stats_section(node) + &rate_lines(node)),
        ("Replication", replication_section(node)),
        ("CPU", cpu_section()),
        ("Modules", String::new()),
        ("Errorstats", String::new()),
        ("Cluster", "cluster_enabled:0\n".into()),
    ];
    sections.retain(|(name, _)| {
        arguments.is_empty() || requests_section(arguments, &["all", "everything", "default", name])
    });

    if requests_section(arguments, &["all", "everything", "commandstats"]) {
        sections.push(("Commandstats", node.metrics.info_lines()));
    }
    if requests_section(arguments, &["all", "everything", "latencystats"]) {
        sections.push(("Latencystats", String::new()));
    }
    if let Some(lines) = keyspace_section(context, KeyCounts::from_arguments(arguments))? {
        sections.push(("Keyspace", lines));
    }

    let sections: Vec<String> = sections
        .iter()
        .map(|(name, lines)| format!("# {name}\n{lines}{}", constant_lines(name)))
        .collect();
    Ok(Reply::text(sections.join("\n").replace('\n', "\r\n")))
}

fn server_section(node: &RespNode, now: Timestamp) -> String {
    let uptime = node.started_at.elapsed().as_secs();

    format!(
        "redis_version:{}\nkvstore_version:{}\nredis_mode:standalone\nos:Linux\n\
         arch_bits:{}\nprocess_id:{}\ntcp_port:{}\nrun_id:{}\nuptime_in_seconds:{uptime}\n\
         uptime_in_days:{}\nserver_time_usec:{}\nlistener0:name=tcp,bind={},port={}\n",
        REDIS_VERSION,
        env!("CARGO_PKG_VERSION"),
        usize::BITS,
        std::process::id(),
        node.address.port(),
        node.run_id,
        uptime / SECONDS_PER_DAY,
        now.as_micros(),
        node.address.ip(),
        node.address.port(),
    )
}

fn cache_line(node: &RespNode) -> String {
    let encode = |prefix: &String| utf8_percent_encode(prefix, SEPARATORS).to_string();
    let prefixes: Vec<String> = node.service.cache_prefixes().iter().map(encode).collect();
    format!("cache_prefixes:{}\n", prefixes.join(","))
}

fn stats_section(node: &RespNode) -> String {
    let TrackingCounts { keys, readers, prefixes, .. } = node.tracker.table.lock().counts();

    format!(
        "total_connections_received:{}\ntotal_commands_processed:{}\nrejected_connections:{}\n\
         evicted_keys:{}\nkeyspace_hits:{}\nkeyspace_misses:{}\npubsub_channels:{}\n\
         pubsub_patterns:{}\npubsubshard_channels:{}\ntotal_error_replies:{}\n\
         expired_keys:{}\ntotal_net_input_bytes:{}\ntotal_net_output_bytes:{}\n\
         expired_subkeys:{}\nevicted_scripts:{}\nclient_query_buffer_limit_disconnections:{}\n\
         client_output_buffer_limit_disconnections:{}\ntracking_total_keys:{keys}\n\
         tracking_total_items:{readers}\ntracking_total_prefixes:{prefixes}\n",
        node.stats.connections.load(Ordering::Relaxed),
        node.metrics.total(),
        node.stats.rejected_connections.load(Ordering::Relaxed),
        node.service.evicted_keys(),
        node.stats.hits.load(Ordering::Relaxed),
        node.stats.misses.load(Ordering::Relaxed),
        node.channels.name_count(SubscriptionKind::Channel),
        node.channels.name_count(SubscriptionKind::Pattern),
        node.channels.name_count(SubscriptionKind::ShardChannel),
        node.stats.errors.load(Ordering::Relaxed),
        kvstore_service::reclaimed_entries(),
        RECEIVED_BYTES.load(Ordering::Relaxed),
        SENT_BYTES.load(Ordering::Relaxed),
        kvstore_service::reclaimed_fields(),
        node.scripts.lock().evictions(),
        INPUT_LIMIT_DISCONNECTS.load(Ordering::Relaxed),
        OUTPUT_LIMIT_DISCONNECTS.load(Ordering::Relaxed),
    )
}

fn rate_lines(node: &RespNode) -> String {
    let rates = node.rates.measure(Traffic {
        commands: node.metrics.total(),
        received_bytes: RECEIVED_BYTES.load(Ordering::Relaxed),
        sent_bytes: SENT_BYTES.load(Ordering::Relaxed),
    });

    format!(
        "instantaneous_ops_per_sec:{}\ninstantaneous_input_kbps:{:.2}\n\
         instantaneous_output_kbps:{:.2}\n",
        rates.commands,
        rates.received_bytes as f64 / 1_024.0,
        rates.sent_bytes as f64 / 1_024.0,
    )
}

fn clients_section(node: &RespNode) -> String {
    let clients = node.clients.lock();
    let connected = clients.len();
    let watching = clients.values().filter(|client| client.activity.watched_keys() > 0).count();
    drop(clients);

    format!(
        "connected_clients:{connected}\nblocked_clients:{}\nmaxclients:{}\npubsub_clients:{}\n\
         watching_clients:{watching}\ntotal_watched_keys:{}\ntracking_clients:{}\n",
        node.waiters.blocked_clients(),
        node.settings.connections_max,
        node.channels.subscriber_ids().len(),
        node.watches.watched_keys(),
        node.tracker.table.lock().counts().clients,
    )
}

fn scripts_lines(node: &RespNode) -> String {
    format!("number_of_cached_scripts:{}\n", node.scripts.lock().count())
}

fn persistence_section(node: &RespNode, now: Timestamp) -> String {
    let status = node.service.persistence_status();

    // Every acknowledged write has been saved.
    format!(
        "loading:0\nrdb_bgsave_in_progress:0\naof_enabled:1\naof_rewrite_in_progress:0\n\
         rdb_last_save_time:{}\nrdb_last_bgsave_status:{}\naof_last_bgrewrite_status:{}\n\
         aof_last_write_status:{}\naof_current_size:{}\n",
        now.whole_seconds(),
        ok_if(!status.has_backup_problem),
        ok_if(!status.has_maintenance_problem),
        ok_if(status.accepts_writes),
        status.disk_used_bytes.unwrap_or(0),
    )
}

const fn ok_if(is_ok: bool) -> &'static str {
    if is_ok { "ok" } else { "err" }
}

fn replication_section(node: &RespNode) -> String {
    format!("role:master\nconnected_slaves:0\nmaster_replid:{}\n", node.run_id)
}

/// Returns `None` if the Keyspace section is omitted.
fn keyspace_section(
    context: &mut CommandContext<'_>,
    method: KeyCounts,
) -> Result<Option<String>, CommandError> {
    let keyspace = &context.node.keyspace;
    let caller = context.view.caller();

    let lines = match method {
        KeyCounts::Exact if keyspace.is_too_large(caller) => {
            keyspace_lines(&keyspace.counts(caller).ok_or(STILL_COUNTING)?)
        }
        KeyCounts::Exact => {
            let counts = DatabaseNumber::all().map(|database| scan::count(context, database));
            keyspace_lines(&counts.collect::<Result<Vec<_>, _>>()?)
        }
        KeyCounts::Estimated => match keyspace.counts(caller) {
            Some(counts) => keyspace_lines(&counts),
            None => NOT_COUNTED_LINE.into(),
        },
        KeyCounts::Omitted => return Ok(None),
    };
    Ok(Some(lines))
}

fn keyspace_lines(counts: &[KeyCount]) -> String {
    let used = counts.iter().enumerate().filter(|(_, count)| count.keys > 0);
    let lines = used.map(|(number, KeyCount { keys, expiring, with_field_ttls })| {
        format!("db{number}:keys={keys},expires={expiring},avg_ttl=0,subexpiry={with_field_ttls}\n")
    });
    lines.collect()
}
