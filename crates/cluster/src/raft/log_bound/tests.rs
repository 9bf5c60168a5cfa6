//! The limit of each holder of the log.

use super::*;

const MIB: u64 = 1 << 20;
const FILES: u64 = 100;

fn holders() -> Holders {
    let kept = ChangesKept { bytes: 256 * MIB, age: Duration::from_secs(3_600) };
    Holders {
        persisted: u64::MAX,
        kept,
        nodes: Vec::new(),
        archive: None,
        data_bytes: 0,
        room_bytes: u64::MAX,
        missing_bytes: 0,
    }
}

/// The MiB that stay of a log with files of 64 MiB and ten entries, one for each minute.
fn kept_mib(holders: &Holders) -> u64 {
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
    64 * (0..FILES).map(file).skip_while(|file| !holders.hold(file)).count() as u64
}

fn with_node(transfer: Transfer, from: u64, idle_seconds: u64) -> Holders {
    Holders {
        nodes: vec![Need { transfer, from, idle: Duration::from_secs(idle_seconds) }],
        ..holders()
    }
}

fn with_archive(after: u64) -> Holders {
    Holders { archive: Some(HeldLog { after, bytes_max: 4_096 * MIB }), ..holders() }
}

#[test]
fn each_holder_has_its_limit() {
    let short = ChangesKept { age: Duration::from_secs(90), ..holders().kept };
    for (what, holders, mib) in [
        ("listeners, by size", holders(), 256),
        ("listeners, by age", Holders { kept: short, ..holders() }, 128),
        ("a restart", Holders { persisted: 905, ..holders() }, 640),
        ("a follower, what it lacks", with_node(Transfer::Entries, 950, 0), 320),
        ("a follower that is slow for good", with_node(Transfer::Entries, 0, 0), 384),
        ("a follower that takes nothing", with_node(Transfer::Entries, 0, 6), 256),
        ("a copy of a small store", with_node(Transfer::Copy, 0, 6), 1_280),
        (
            "a copy of a large store",
            Holders { data_bytes: 4_096 * MIB, ..with_node(Transfer::Copy, 0, 0) },
            4_352,
        ),
        (
            "a copy on a small disk",
            Holders { room_bytes: 1_024 * MIB, ..with_node(Transfer::Copy, 0, 0) },
            512,
        ),
        ("a node that is gone after its copy", with_node(Transfer::Copy, 0, 61), 256),
        ("the archive, what it lacks", with_archive(900), 640),
        ("an archive that is away for long", with_archive(0), 4_096),
        (
            "the archive on a small disk",
            Holders { room_bytes: 1_024 * MIB, ..with_archive(0) },
            512,
        ),
        ("the archive on a full disk", Holders { missing_bytes: u64::MAX, ..with_archive(0) }, 0),
        (
            "a disk that misses some room",
            Holders { missing_bytes: 97 * 64 * MIB + 1, ..holders() },
            128,
        ),
        (
            "a full disk",
            Holders { missing_bytes: u64::MAX, persisted: 995, ..with_node(Transfer::Copy, 0, 0) },
            64,
        ),
    ] {
        assert_eq!(kept_mib(&holders), mib, "{what}");
    }
}
