//! `INFO` and `MEMORY USAGE`, which monitoring tools send.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use kvstore_service::Collection;
use kvstore_types::{CollectionKind, Projection};

use super::{info_constants::constant_lines, scan};
use crate::{
    data::databases::DatabaseNumber,
    error::SYNTAX,
    handler::{
        arguments::{keyword, parse_integer, split},
        command::{CommandContext, CommandResult},
        subcommands::Subcommands,
    },
    node::{
        channels::SubscriptionKind,
        keyspace::KeyCount,
        metrics::{RECEIVED_BYTES, SENT_BYTES},
    },
    protocol::reply::Reply,
};

pub(super) const MEMORY: Subcommands = Subcommands { command: "memory", arities: &[("usage", -3)] };

/// The Redis version reported to clients. Frameworks reject a server that reports an older version,
/// and a newer version would make them send commands that this server does not support.
pub(super) const REDIS_VERSION: &str = "7.2.4";
/// The approximate size of an entry's header: its version, revision and timestamps.
const ENTRY_HEADER_BYTES: u64 = 48;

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
    let uptime = node.started_at.elapsed().as_secs();
    let now = node.service.store_clock();
    let server = format!(
        "redis_version:{REDIS_VERSION}\nkvstore_version:{}\nredis_mode:standalone\nos:Linux\narch_bits:{}\n\
         process_id:{}\ntcp_port:{}\nrun_id:{}\nuptime_in_seconds:{uptime}\nuptime_in_days:{}\n\
         server_time_usec:{}\nlistener0:name=tcp,bind={},port={}\n",
        env!("CARGO_PKG_VERSION"),
        usize::BITS,
        std::process::id(),
        node.address.port(),
        node.run_id,
        uptime / 86_400,
        now.as_micros(),
        node.address.ip(),
        node.address.port(),
    );
    let stats = format!(
        "total_connections_received:{}\ntotal_commands_processed:{}\nrejected_connections:{}\nevicted_keys:0\n\
         keyspace_hits:{}\nkeyspace_misses:{}\npubsub_channels:{}\n\
         pubsub_patterns:{}\npubsubshard_channels:{}\ntotal_error_replies:{}\n\
         expired_keys:{}\ntotal_net_input_bytes:{}\ntotal_net_output_bytes:{}\n",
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
    );
    let clients = format!(
        "connected_clients:{}\nblocked_clients:{}\nmaxclients:{}\n",
        node.clients.lock().len(),
        node.waiters.blocked_clients(),
        node.settings.connections_max
    );
    // Every acknowledged write has been saved.
    let persistence = format!(
        "loading:0\nrdb_bgsave_in_progress:0\naof_enabled:1\naof_rewrite_in_progress:0\n\
         rdb_last_save_time:{}\n",
        now.whole_seconds()
    );
    let replication = format!("role:master\nconnected_slaves:0\nmaster_replid:{}\n", node.run_id);

    let mut sections = vec![
        ("Server", server),
        ("Clients", clients),
        ("Memory", memory_section()),
        ("Persistence", persistence),
        ("Stats", stats),
        ("Replication", replication),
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
    let counts: Option<Vec<KeyCount>> = match KeyCounts::from_arguments(arguments) {
        KeyCounts::Exact => Some(
            DatabaseNumber::all()
                .map(|database| scan::count(context, database))
                .collect::<Result<_, _>>()?,
        ),
        KeyCounts::Estimated => Some(node.keyspace.counts(context.view.caller()).into()),
        KeyCounts::Omitted => None,
    };
    if let Some(counts) = counts {
        let used = counts.into_iter().enumerate().filter(|(_, count)| count.keys > 0);
        let lines = used.map(|(number, KeyCount { keys, expiring })| {
            format!("db{number}:keys={keys},expires={expiring},avg_ttl=0\n")
        });
        sections.push(("Keyspace", lines.collect()));
    }
    let sections: Vec<String> = sections
        .iter()
        .map(|(name, lines)| format!("# {name}\n{lines}{}", constant_lines(name)))
        .collect();
    Ok(Reply::text(sections.join("\n").replace('\n', "\r\n")))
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
    // The fields follow the program's name, and Linux reports these times in hundredths of a second.
    let times = stat.rsplit(')').next().unwrap_or_default().split_whitespace().skip(11);
    let line = |(mode, ticks): (&str, &str)| {
        Some(format!("used_cpu_{mode}:{:.6}\n", ticks.parse::<f64>().ok()? / 100.0))
    };
    ["user", "sys"].into_iter().zip(times).filter_map(line).collect()
}

fn proc_bytes<const N: usize>(path: &str, names: [&str; N]) -> [u64; N] {
    let status = std::fs::read_to_string(path).unwrap_or_default();
    names.map(|name| {
        let kib = status.lines().find_map(|line| {
            line.strip_prefix(name)?.trim().strip_suffix(" kB")?.parse::<u64>().ok()
        });
        kib.unwrap_or(0) << 10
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
