//! Analyzes a system call trace. The write-ahead log write for each acknowledged key must be
//! covered by an fsync that completed before the response was sent.

use std::collections::HashMap;

use super::trace::{Syscall, SyscallEvent, events};

/// The result of analyzing a trace.
#[derive(Debug, Default)]
pub(super) struct TraceAnalysis {
    /// The number of acknowledgments that were sent after a sync covering their log write.
    pub(super) covered: usize,
    /// A description of each acknowledgment that was sent without such a sync.
    pub(super) violations: Vec<String>,
    /// The number of successful log file syncs.
    pub(super) syncs: usize,
}

/// The state of one log file. Positions are measured in number of writes.
#[derive(Debug, Default)]
struct TracedLogFile {
    /// The data of each completed write.
    written: Vec<String>,
    /// The number of writes that are covered by a completed sync.
    synced: usize,
    /// For each sync in progress, the number of writes that had completed when it started. The map
    /// key is a pointer to the call's arguments in the trace text, which uniquely identifies the
    /// sync.
    syncing: HashMap<*const u8, usize>,
}

/// Checks every acknowledgment in the trace.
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
                Some(AcknowledgedRequest::Key(key)) => check_key(&logs, key, &mut analysis),
                Some(AcknowledgedRequest::Batch) => check_batch(&logs, &mut analysis),
                None => {}
            },
            SyscallEvent::Start(_) | SyscallEvent::End { .. } => {}
        }
    }
    analysis
}

fn check_key(logs: &HashMap<String, TracedLogFile>, key: &str, analysis: &mut TraceAnalysis) {
    // The response belongs to the newest write of the key, because at most one request per key is
    // in flight.
    let newest = logs.iter().filter_map(|(path, log)| {
        Some((path, log, log.written.iter().rposition(|data| data.contains(key))?))
    });
    match newest.max_by_key(|(path, _, _)| path.as_str()) {
        None => analysis
            .violations
            .push(format!("{key} was acknowledged, but no log write contains it")),
        Some((path, log, position)) if position >= log.synced => {
            analysis.violations.push(format!(
                "{key} was acknowledged before a sync of {path} that covers it had finished"
            ));
        }
        Some(_) => analysis.covered += 1,
    }
}

/// Checks a batch response, which contains no key. Batches are sent without concurrent requests, so
/// every previous write must have been synced.
fn check_batch(logs: &HashMap<String, TracedLogFile>, analysis: &mut TraceAnalysis) {
    match logs.iter().find(|(_, log)| log.written.len() > log.synced) {
        Some((path, _)) => analysis.violations.push(format!(
            "a batch was acknowledged before a sync of {path} that covers it had finished"
        )),
        None => analysis.covered += 1,
    }
}

/// The request that a successful response acknowledges.
enum AcknowledgedRequest<'a> {
    Key(&'a str),
    Batch,
}

fn acknowledged<'a>(call: &Syscall<'a>) -> Option<AcknowledgedRequest<'a>> {
    let (_, response) = call.arguments.split_once("HTTP/1.1 ")?;
    if !response.starts_with('2') {
        return None;
    }
    if let Some(at) = response.to_ascii_lowercase().find("kv-key: ") {
        return response
            .get(at + "kv-key: ".len()..)?
            .split('\\')
            .next()
            .map(AcknowledgedRequest::Key);
    }
    response.contains(r#"{\"count\":"#).then_some(AcknowledgedRequest::Batch)
}

fn is_sync(call: &Syscall<'_>) -> bool {
    matches!(call.name, "fdatasync" | "fsync")
}

/// Returns whether a path is a write-ahead log segment, such as `.../wal/0000000004.log`.
fn is_log(target: &str) -> bool {
    target.ends_with(".log") && target.contains("/wal/")
}
