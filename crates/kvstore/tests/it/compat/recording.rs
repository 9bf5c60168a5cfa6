//! Records: files with a JSON document per line, each with what was asked and what was answered. A new line has no answer until it is
//! recorded; after that it is never changed.

use serde::{Serialize, de::DeserializeOwned};

use super::{accepted::assert_only_accepted_differences, fixture_path};

/// The variable that asks for the answers of lines that have none.
const RECORD: &str = "RECORD";

/// A line of a record.
pub(super) trait RecordedLine: Serialize + DeserializeOwned {
    /// Whether the answer was recorded.
    fn has_response(&self) -> bool;
    /// What is missing in today's answer, or is another.
    fn differences(&self, current: &Self) -> Vec<String>;
}

/// Asks all of a record again, in order, and asserts that nothing is missing that isn't accepted.
#[track_caller]
pub(super) fn compare<L: RecordedLine>(recording: &str, mut replay: impl FnMut(&L) -> L) {
    let path = fixture_path(recording);
    let text = std::fs::read_to_string(&path).expect("a record");
    let is_recording = std::env::var_os(RECORD).is_some();
    let (mut lines, mut found) = (Vec::new(), Vec::new());
    for (index, line) in text.lines().enumerate() {
        let location = format!("{recording}:{}", index + 1);
        let recorded: L = serde_json::from_str(line)
            .map_err(|error| format!("{location}: {error}"))
            .expect("a line of a record");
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
                "{location} has no answer yet; `{RECORD}=1 cargo test -p kvstore --test it compat` adds it"
            );
            lines.push(serde_json::to_string(&current).expect("JSON"));
        }
    }
    if is_recording {
        std::fs::write(&path, lines.join("\n") + "\n").expect("a record");
    }
    assert!(!lines.is_empty(), "{recording} is empty");
    assert_only_accepted_differences(recording, &found);
}
