//! Measures how long the disk takes to sync a small write.

use std::{
    fs::OpenOptions,
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::Path,
    time::{Duration, Instant},
};

use rustix::{fs::OFlags, io::Errno};

use crate::commands::doctor::diagnosis::Diagnosis;

const SYNC: &str = "sync";
const SYNC_SAMPLES: usize = 32;
/// The data that is appended before each measured sync.
const SYNC_BLOCK: [u8; 4096] = [0x5a; 4096];
/// Every durable write waits for a sync, so a higher sync latency is noticeable.
const SLOW_SYNC_THRESHOLD: Duration = Duration::from_millis(20);
/// No disk syncs this fast, so a lower latency means that some layer acknowledges syncs early.
const IMPLAUSIBLY_FAST_SYNC: Duration = Duration::from_micros(15);

pub(super) fn diagnose_sync(dir: &Path) -> Diagnosis {
    match measure(dir) {
        Ok((median, slowest)) => evaluate_sync(median, slowest),
        Err(error) if error.raw_os_error() == Some(Errno::OPNOTSUPP.raw_os_error()) => {
            Diagnosis::ok(SYNC, "not measured, because this file system does not support O_TMPFILE")
        }
        Err(error) => {
            let detail = format!("cannot measure the sync time in {}: {error}", dir.display());
            Diagnosis::warning(SYNC, detail, "run this command as the server's user")
        }
    }
}

/// Appends and syncs one block repeatedly, and returns the median and maximum latency. Uses an
/// unnamed temporary file, so nothing is left behind.
fn measure(dir: &Path) -> io::Result<(Duration, Duration)> {
    let flags = i32::try_from(OFlags::TMPFILE.bits()).map_err(io::Error::other)?;
    let mut file = OpenOptions::new().write(true).custom_flags(flags).mode(0o600).open(dir)?;

    let mut times = Vec::with_capacity(SYNC_SAMPLES);
    for _ in 0..SYNC_SAMPLES {
        file.write_all(&SYNC_BLOCK)?;
        let started = Instant::now();
        file.sync_data()?;
        times.push(started.elapsed());
    }

    times.sort();
    let median = times.get(SYNC_SAMPLES / 2).copied().unwrap_or_default();
    let slowest = times.last().copied().unwrap_or_default();
    Ok((median, slowest))
}

fn evaluate_sync(median: Duration, slowest: Duration) -> Diagnosis {
    let detail = format!(
        "a sync takes {} (slowest of {SYNC_SAMPLES}: {})",
        format_millis(median),
        format_millis(slowest)
    );

    if median > SLOW_SYNC_THRESHOLD {
        let advice = "each write waits for a sync, so use a disk with power-loss protection";
        return Diagnosis::warning(SYNC, detail, advice);
    }

    if median < IMPLAUSIBLY_FAST_SYNC {
        let detail = format!("{detail}, which is implausibly fast");
        return Diagnosis::warning(
            SYNC,
            detail,
            "check that this is not a RAM disk, and that no storage layer ignores syncs",
        );
    }

    Diagnosis::ok(SYNC, detail)
}

fn format_millis(time: Duration) -> String {
    format!("{:.2} ms", time.as_secs_f64() * 1_000.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::doctor::DiagnosisLevel;

    #[test]
    fn slow_or_implausibly_fast_sync_is_a_warning() {
        let level =
            |micros| evaluate_sync(Duration::from_micros(micros), Duration::from_secs(1)).level;
        assert_eq!(
            (level(1), level(200), level(50_000)),
            (DiagnosisLevel::Warning, DiagnosisLevel::Ok, DiagnosisLevel::Warning)
        );
    }
}
