//! Replays recordings. A recording is an NDJSON file in which each line contains a request and its
//! response. A newly added request has no response until one is recorded. After that, its line must
//! never change.

use serde::{Serialize, de::DeserializeOwned};

use super::{accepted::assert_only_accepted_differences, fixture_path};

/// The environment variable that enables recording for lines that have no response yet.
const RECORD: &str = "RECORD";

/// One line of a recording.
pub(super) trait RecordedLine: Serialize + DeserializeOwned {
    /// Returns whether a response has been recorded.
    fn has_response(&self) -> bool;
    /// Returns everything in the recorded response that is missing or different in the current one.
    fn differences(&self, current: &Self) -> Vec<String>;
}

/// Replays a recording in order, and asserts that every difference is listed in `accepted.txt`.
#[track_caller]
#[expect(clippy::disallowed_methods, reason = "a test reads its own environment")]
pub(super) fn replay_and_compare<L: RecordedLine>(
    recording: &str,
    mut replay: impl FnMut(&L) -> L,
) {
    let path = fixture_path(recording);
    let text = std::fs::read_to_string(&path).expect("a recording");
    let is_recording = std::env::var_os(RECORD).is_some();
    let (mut lines, mut found) = (Vec::new(), Vec::new());
    for (index, line) in text.lines().enumerate() {
        let location = format!("{recording}:{}", index + 1);
        let recorded: L = serde_json::from_str(line)
            .map_err(|error| format!("{location}: {error}"))
            .expect("a valid line in the recording");
        let current = replay(&recorded);
        if recorded.has_response() {
            found.extend(
                recorded
                    .differences(&current)
                    .iter()
                    .map(|difference| format!("{location}: {difference}")),
            );
            lines.push(line.to_owned());
        } else {
            assert!(
                is_recording,
                "{location} has no recorded response yet; run `{RECORD}=1 cargo test --workspace \
                 --test it compat` to record it"
            );
            lines.push(serde_json::to_string(&current).expect("JSON"));
        }
    }
    if is_recording {
        std::fs::write(&path, lines.join("\n") + "\n").expect("the recording is writable");
    }
    assert!(!lines.is_empty(), "{recording} is empty");
    assert_only_accepted_differences(recording, &found);
}
