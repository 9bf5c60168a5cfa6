//! `INFO` and `MEMORY USAGE`, which monitoring tools send.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use kvstore_service::Collection;
use kvstore_types::{CollectionKind, Projection, Timestamp};

use super::{info_constants::constant_lines, scan};
use crate::{
    data::databases::DatabaseNumber,
    error::{CommandError, SYNTAX},
    handler::{
        arguments::{keyword, parse_integer, split},
        command::{CommandContext, CommandResult},
        subcommands::Subcommands,
    },
    node::{
        channels::SubscriptionKind,
        keyspace::KeyCount,
        metrics::{INPUT_LIMIT_DISCONNECTS, OUTPUT_LIMIT_DISCONNECTS, RECEIVED_BYTES, SENT_BYTES},
        redis_version::RedisVersion,
        state::RespNode,
    },
    protocol::reply::Reply,
};

pub(super) const MEMORY: Subcommands = Subcommands { command: "memory", arities: &[("usage", -3)] };

/// The approximate size of an entry's header: its version, revision and timestamps.
const ENTRY_HEADER_BYTES: u64 = 48;
const SECONDS_PER_DAY: u64 = 86_400;
/// The number of fields in `/proc/self/stat` between the program's name and its CPU times.
const FIELDS_BEFORE_CPU_TIMES: usize = 11;

/// Determines how `INFO` obtains the numbers in its Keyspace section.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyCounts {
    /// The client requested the section explicitly, so all keys are counted.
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

pub(super) fn info(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let node = context.node;
    let now = node.service.store_clock();

    let mut sections = vec![
        ("Server", server_section(node, now)),
        ("Clients", clients_section(node)),
        ("Memory", memory_section()),
        ("Persistence", persistence_section(now)),
        ("Stats", stats_section(node)),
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
    if let Some(counts) = count_keys(context, KeyCounts::from_arguments(arguments))? {
        sections.push(("Keyspace", keyspace_section(counts)));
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
        RedisVersion::of(&node.service).as_str(),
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

fn stats_section(node: &RespNode) -> String {
    format!(
        "total_connections_received:{}\ntotal_commands_processed:{}\nrejected_connections:{}\n\
         evicted_keys:0\nkeyspace_hits:{}\nkeyspace_misses:{}\npubsub_channels:{}\n\
         pubsub_patterns:{}\npubsubshard_channels:{}\ntotal_error_replies:{}\n\
         expired_keys:{}\ntotal_net_input_bytes:{}\ntotal_net_output_bytes:{}\n\
         expired_subkeys:{}\nevicted_scripts:{}\nclient_query_buffer_limit_disconnections:{}\n\
         client_output_buffer_limit_disconnections:{}\n",
        node.stats.connections.load(Ordering::Relaxed),
        node.metrics.total(),
        node.stats.rejected_connections.load(Ordering::Relaxed),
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

fn clients_section(node: &RespNode) -> String {
    let clients = node.clients.lock();
    let connected = clients.len();
    let watching = clients.values().filter(|client| client.activity.watched_keys() > 0).count();
    drop(clients);

    format!(
        "connected_clients:{connected}\nblocked_clients:{}\nmaxclients:{}\npubsub_clients:{}\n\
         watching_clients:{watching}\ntotal_watched_keys:{}\n",
        node.waiters.blocked_clients(),
        node.settings.connections_max,
        node.channels.subscriber_ids().len(),
        node.watches.watched_keys(),
    )
}

fn persistence_section(now: Timestamp) -> String {
    // Every acknowledged write has been saved.
    format!(
        "loading:0\nrdb_bgsave_in_progress:0\naof_enabled:1\naof_rewrite_in_progress:0\n\
         rdb_last_save_time:{}\n",
        now.whole_seconds()
    )
}

fn replication_section(node: &RespNode) -> String {
    format!("role:master\nconnected_slaves:0\nmaster_replid:{}\n", node.run_id)
}

/// Returns the key count of each database, or `None` if the Keyspace section is omitted.
fn count_keys(
    context: &mut CommandContext<'_>,
    method: KeyCounts,
) -> Result<Option<Vec<KeyCount>>, CommandError> {
    match method {
        KeyCounts::Exact => {
            let counts = DatabaseNumber::all().map(|database| scan::count(context, database));
            counts.collect::<Result<_, _>>().map(Some)
        }
        KeyCounts::Estimated => {
            Ok(Some(context.node.keyspace.counts(context.view.caller()).into()))
        }
        KeyCounts::Omitted => Ok(None),
    }
}

fn keyspace_section(counts: Vec<KeyCount>) -> String {
    let used = counts.into_iter().enumerate().filter(|(_, count)| count.keys > 0);
    let lines = used.map(|(number, KeyCount { keys, expiring, with_field_ttls })| {
        format!("db{number}:keys={keys},expires={expiring},avg_ttl=0,subexpiry={with_field_ttls}\n")
    });
    lines.collect()
}

fn memory_section() -> String {
    let [memory, peak] = proc_bytes("/proc/self/status", ["VmRSS:", "VmHWM:"]);
    let [system] = proc_bytes("/proc/meminfo", ["MemTotal:"]);

    let sizes = [
        ("used_memory", memory),
        ("used_memory_rss", memory),
        ("used_memory_peak", peak),
        ("total_system_memory", system),
    ];
    let lines =
        sizes.map(|(name, bytes)| format!("{name}:{bytes}\n{name}_human:{}M\n", bytes >> 20));
    lines.concat() + "maxmemory:0\nmaxmemory_policy:noeviction\n"
}

fn cpu_section() -> String {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // The program's name is in parentheses, and can itself contain spaces and parentheses.
    let after_name = stat.rsplit(')').next().unwrap_or_default();
    let times = after_name.split_whitespace().skip(FIELDS_BEFORE_CPU_TIMES);

    // Linux reports these times in hundredths of a second.
    let lines = ["user", "sys"].into_iter().zip(times).filter_map(|(mode, ticks)| {
        Some(format!("used_cpu_{mode}:{:.6}\n", ticks.parse::<f64>().ok()? / 100.0))
    });
    lines.collect()
}

/// Reads sizes from a file in `/proc`. A size that the system does not report counts as 0.
fn proc_bytes<const N: usize>(path: &str, names: [&str; N]) -> [u64; N] {
    let status = std::fs::read_to_string(path).unwrap_or_default();
    names.map(|name| {
        let kib = status.lines().find_map(|line| {
            line.strip_prefix(name)?.trim().strip_suffix(" kB")?.parse::<u64>().ok()
        });
        kib.unwrap_or(0) * 1_024
    })
}

/// Reports the uncompressed size of an entry. That size is known without sampling, so `SAMPLES` is
/// only validated.
pub(super) fn memory(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([subcommand], arguments) = split(arguments)?;
    let ("usage", [name, options @ ..]) = (&*keyword(subcommand), arguments) else {
        return MEMORY.other(subcommand, arguments.len());
    };

    for option in options.chunks(2) {
        let ([option, samples], _) = split(option)?;
        if keyword(option) != "samples" || parse_integer(samples)? < 0 {
            return Err(SYNTAX);
        }
    }

    let key = context.key(name)?;
    let Some(content) = context.view.get(&key, Projection::Header)? else { return Ok(Reply::Null) };

    let mut size = key.as_bytes().len() as u64 + ENTRY_HEADER_BYTES;
    size += context.view.value_len(&key)?.unwrap_or(0);
    if let Some(kind) = CollectionKind::of(content.media_type.as_ref()) {
        let mut collection = Collection::open(context.view, key, kind)?;
        size += collection.paged_bytes().unwrap_or(0);
        size += collection.groups(context.view).size()?.bytes;
    }
    Ok(size.into())
}
