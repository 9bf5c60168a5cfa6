//! Checks a trace of system calls: the write-ahead log write of each acknowledged key must be covered by an fsync that completed before
//! the response was sent.

use std::collections::HashMap;

use super::trace::{Syscall, SyscallEvent, events};

/// The result of checking a trace.
#[derive(Debug, Default)]
pub(super) struct TraceAnalysis {
    /// Acknowledgements after a sync of their log write.
    pub(super) covered: usize,
    /// Acknowledgements without such a sync, and the reason.
    pub(super) violations: Vec<String>,
    /// Successful syncs of log files.
    pub(super) syncs: usize,
}

/// The state of one log file. Positions are numbers of writes.
#[derive(Debug, Default)]
struct TracedLogFile {
    /// The data of each completed write.
    written: Vec<String>,
    /// The number of writes that a completed sync covers.
    synced: usize,
    /// The number of writes that each running sync covers: those completed at its start. The key identifies the call.
    syncing: HashMap<*const u8, usize>,
}

/// Checks every acknowledgement in the trace.
pub(super) fn analyze(text: &str) -> TraceAnalysis {
    let mut analysis = TraceAnalysis::default();
    let mut logs: HashMap<String, TracedLogFile> = HashMap::new();
    for event in events(text) {
        match event {
            SyscallEvent::Start(call) if is_sync(&call) && is_log(call.target) => {
                let log = logs.entry(call.target.to_owned()).or_default();
                log.syncing.insert(call.arguments.as_ptr(), log.written.len());
            }
            SyscallEvent::End { call, succeeded } if is_sync(&call) && is_log(call.target) => {
                let log = logs.entry(call.target.to_owned()).or_default();
                let covers = log.syncing.remove(&call.arguments.as_ptr());
                if let Some(covers) = covers.filter(|_| succeeded) {
                    log.synced = log.synced.max(covers);
                    analysis.syncs += 1;
                }
            }
            SyscallEvent::End { call, .. } if is_log(call.target) => logs
                .entry(call.target.to_owned())
                .or_default()
                .written
                .push(call.arguments.to_owned()),
            SyscallEvent::Start(call) if call.target.contains("TCP") => match acknowledged(&call) {
                Some(Acknowledged::Key(key)) => check_key(&logs, key, &mut analysis),
                Some(Acknowledged::Batch) => check_batch(&logs, &mut analysis),
                None => {}
            },
            SyscallEvent::Start(_) | SyscallEvent::End { .. } => {}
        }
    }
    analysis
}

fn check_key(logs: &HashMap<String, TracedLogFile>, key: &str, analysis: &mut TraceAnalysis) {
    // The response belongs to the newest write of the key, since there is at most one request per key in flight.
    let newest = logs.iter().filter_map(|(path, log)| {
        Some((path, log, log.written.iter().rposition(|data| data.contains(key))?))
    });
    match newest.max_by_key(|(path, _, _)| path.as_str()) {
        None => analysis
            .violations
            .push(format!("{key} was acknowledged, and no write to a log holds it")),
        Some((path, log, position)) if position >= log.synced => {
            analysis.violations.push(format!(
                "{key} was acknowledged before a sync of {path} that covers it had ended"
            ));
        }
        Some(_) => analysis.covered += 1,
    }
}

/// The response to a batch names no key. Batches are sent without concurrent requests, so every write must be synced at that time.
fn check_batch(logs: &HashMap<String, TracedLogFile>, analysis: &mut TraceAnalysis) {
    match logs.iter().find(|(_, log)| log.written.len() > log.synced) {
        Some((path, _)) => analysis.violations.push(format!(
            "a batch was acknowledged before a sync of {path} that covers it had ended"
        )),
        None => analysis.covered += 1,
    }
}

/// The request that a successful response acknowledges.
enum Acknowledged<'a> {
    Key(&'a str),
    Batch,
}

fn acknowledged<'a>(call: &Syscall<'a>) -> Option<Acknowledged<'a>> {
    let (_, response) = call.arguments.split_once("HTTP/1.1 ")?;
    if !response.starts_with('2') {
        return None;
    }
    if let Some(at) = response.to_ascii_lowercase().find("kv-key: ") {
        return response.get(at + "kv-key: ".len()..)?.split('\\').next().map(Acknowledged::Key);
    }
    response.contains(r#"{\"count\":"#).then_some(Acknowledged::Batch)
}

fn is_sync(call: &Syscall<'_>) -> bool {
    matches!(call.name, "fdatasync" | "fsync")
}

/// Whether a path is that of a segment of the write-ahead log, such as `.../wal/0000000004.log`.
fn is_log(target: &str) -> bool {
    target.ends_with(".log") && target.contains("/wal/")
}
