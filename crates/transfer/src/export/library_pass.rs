//! The last pass of an export of the whole store, which writes the libraries of Redis functions.

use anyhow::Context;
use kvstore_client::ClientError;
use tokio::task::spawn_blocking;

use super::{
    entry_format::ExportEntryFormat,
    monitor::RequestOutcome,
    paging::{PageFetcher, PassOutcome, WRITER_FAILED},
    redis_commands::write_command,
    sink::ExportSink,
};
use crate::{
    library_line::LibraryLine,
    stored_libraries::{ServerLibrary, read_libraries},
};

const NOT_IN_CSV: &str = "the store has libraries of Redis functions, which CSV cannot hold; use \
    --format ndjson to keep them, or export a range with --prefix, --start or --end";

pub(super) async fn write_libraries(
    fetcher: &mut PageFetcher<'_>,
    mut sink: ExportSink,
) -> anyhow::Result<(ExportSink, PassOutcome)> {
    let RequestOutcome::Finished(libraries) = fetch(fetcher, &mut sink).await? else {
        return Ok((sink, PassOutcome::Interrupted));
    };

    let codes = libraries.into_iter().map(|library| library.code).collect();
    let writing = spawn_blocking(move || write_library_codes(sink, codes));
    Ok((writing.await.context(WRITER_FAILED)??, PassOutcome::Complete))
}

/// Writes the code of each library in the sink's format. This blocks.
pub(super) fn write_library_codes(
    mut sink: ExportSink,
    codes: Vec<String>,
) -> anyhow::Result<ExportSink> {
    if codes.is_empty() {
        return Ok(sink);
    }

    let count = codes.len() as u64;
    let lines = match &*sink.format() {
        ExportEntryFormat::Csv(_) => {
            sink.record_loss(NOT_IN_CSV.to_owned());
            return Ok(sink);
        }
        ExportEntryFormat::Resp(_) => as_commands(&codes),
        _ => as_ndjson(codes)?,
    };
    sink.write_libraries(&lines, count)
}

/// Returns the libraries, or none after recording why they are left out.
async fn fetch(
    fetcher: &mut PageFetcher<'_>,
    sink: &mut ExportSink,
) -> anyhow::Result<RequestOutcome<Vec<ServerLibrary>>> {
    let PageFetcher { client, outage, monitor, salvage, .. } = fetcher;
    monitor.watch_signals()?;

    let request = async { Ok(outage.retry(|| read_libraries(client)).await) };
    let error = match monitor.run(request).await? {
        RequestOutcome::Interrupted => return Ok(RequestOutcome::Interrupted),
        RequestOutcome::Finished(Ok(libraries)) => return Ok(RequestOutcome::Finished(libraries)),
        RequestOutcome::Finished(Err(error)) => error,
    };

    match salvage {
        _ if is_blocked(&error) => sink.record_loss(format!(
            "any libraries of Redis functions are left out, because POST /kv-store/v1/redis/ is \
             not allowed ({error}); allow it, or export a range with --prefix, --start or --end"
        )),
        // A Redis command reports corrupt data with the same status as any other permanent error.
        Some(salvage) if !error.is_retryable() => salvage.report("the function libraries"),
        _ => return Err(error.into()),
    }
    Ok(RequestOutcome::Finished(Vec::new()))
}

/// Returns whether a proxy has refused the request, as one that allows only GET does. The server
/// accepts every token that could list the keys.
const fn is_blocked(error: &ClientError) -> bool {
    const FORBIDDEN: u16 = 403;
    const METHOD_NOT_ALLOWED: u16 = 405;
    matches!(error.status(), Some(FORBIDDEN | METHOD_NOT_ALLOWED))
}

fn as_commands(codes: &[String]) -> Vec<u8> {
    let mut commands = Vec::new();
    for code in codes {
        write_command(&[b"FUNCTION", b"LOAD", b"REPLACE", code.as_bytes()], &mut commands);
    }
    commands
}

fn as_ndjson(codes: Vec<String>) -> serde_json::Result<Vec<u8>> {
    let mut lines = Vec::new();
    for code in codes {
        serde_json::to_writer(&mut lines, &LibraryLine { function_library: code })?;
        lines.push(b'\n');
    }
    Ok(lines)
}
