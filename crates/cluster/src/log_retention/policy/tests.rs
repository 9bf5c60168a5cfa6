//! Tests the limit of each reason for retaining the log.

use super::*;

const MIB: u64 = 1 << 20;
const FILES: u64 = 100;

fn default_inputs() -> RetentionInputs {
    let change_retention = ChangeRetention { bytes: 256 * MIB, age: Duration::from_secs(3_600) };
    RetentionInputs {
        persisted: u64::MAX,
        change_retention,
        log_demands: Vec::new(),
        archive: None,
        data_bytes: 0,
        capacity_bytes: u64::MAX,
        shortfall_bytes: 0,
    }
}

/// Returns how many MiB are retained of a log whose files each have 64 MiB and ten entries and were
/// written one minute apart.
fn retained_mib(inputs: &RetentionInputs) -> u64 {
    let file = |number: u64| {
        let later = FILES - 1 - number;
        let age = Duration::from_secs(60 * later);
        LogFile {
            end: 10 * (number + 1),
            earlier_bytes: number * 64 * MIB,
            later_bytes: later * 64 * MIB,
            age,
        }
    };
    64 * (0..FILES).map(file).skip_while(|file| !inputs.retains(file)).count() as u64
}

fn with_node(mode: CatchUpMode, from: u64, idle_seconds: u64) -> RetentionInputs {
    RetentionInputs {
        log_demands: vec![LogDemand { mode, from, idle: Duration::from_secs(idle_seconds) }],
        ..default_inputs()
    }
}

fn with_archive(after: u64) -> RetentionInputs {
    RetentionInputs {
        archive: Some(RetainedLog { after, bytes_max: 4_096 * MIB }),
        ..default_inputs()
    }
}

#[test]
fn each_retention_reason_has_its_own_limit() {
    let short =
        ChangeRetention { age: Duration::from_secs(90), ..default_inputs().change_retention };
    for (case, inputs, mib) in [
        ("watchers, limited by size", default_inputs(), 256),
        (
            "watchers, limited by age",
            RetentionInputs { change_retention: short, ..default_inputs() },
            128,
        ),
        ("a restart", RetentionInputs { persisted: 905, ..default_inputs() }, 640),
        ("the entries that a follower lacks", with_node(CatchUpMode::Entries, 950, 0), 320),
        ("a follower that is permanently slow", with_node(CatchUpMode::Entries, 0, 0), 384),
        ("an idle follower", with_node(CatchUpMode::Entries, 0, 6), 256),
        ("a snapshot of a small store", with_node(CatchUpMode::Snapshot, 0, 6), 1_280),
        (
            "a snapshot of a large store",
            RetentionInputs { data_bytes: 4_096 * MIB, ..with_node(CatchUpMode::Snapshot, 0, 0) },
            4_352,
        ),
        (
            "a snapshot on a small disk",
            RetentionInputs {
                capacity_bytes: 1_024 * MIB,
                ..with_node(CatchUpMode::Snapshot, 0, 0)
            },
            512,
        ),
        (
            "a node that is unreachable after its snapshot",
            with_node(CatchUpMode::Snapshot, 0, 61),
            256,
        ),
        ("the entries that the archive lacks", with_archive(900), 640),
        ("an archive that has been unavailable for a long time", with_archive(0), 4_096),
        (
            "the archive on a small disk",
            RetentionInputs { capacity_bytes: 1_024 * MIB, ..with_archive(0) },
            512,
        ),
        (
            "the archive on a full disk",
            RetentionInputs { shortfall_bytes: u64::MAX, ..with_archive(0) },
            0,
        ),
        (
            "a disk that is slightly short of space",
            RetentionInputs { shortfall_bytes: 97 * 64 * MIB + 1, ..default_inputs() },
            128,
        ),
        (
            "a full disk",
            RetentionInputs {
                shortfall_bytes: u64::MAX,
                persisted: 995,
                ..with_node(CatchUpMode::Snapshot, 0, 0)
            },
            64,
        ),
    ] {
        assert_eq!(retained_mib(&inputs), mib, "{case}");
    }
}
