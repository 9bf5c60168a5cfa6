//! Records: files with a JSON document per line, each with what was asked and what was answered. A new line has no answer until it is
//! recorded; after that it is never changed.

use serde::{Serialize, de::DeserializeOwned};

use super::{accepted::only_accepted, kept};

/// The variable that asks for the answers of lines that have none.
const RECORD: &str = "RECORD";

/// A line of a record.
pub(super) trait Line: Serialize + DeserializeOwned {
    /// Whether the answer was recorded.
    fn is_answered(&self) -> bool;
    /// What is missing in today's answer, or is another.
    fn differences(&self, now: &Self) -> Vec<String>;
}

/// Asks all of a record again, in order, and asserts that nothing is missing that isn't accepted.
#[track_caller]
pub(super) fn compare<L: Line>(record: &str, mut ask: impl FnMut(&L) -> L) {
    let path = kept(record);
    let text = std::fs::read_to_string(&path).expect("a record");
    let records = std::env::var_os(RECORD).is_some();
    let (mut lines, mut found) = (Vec::new(), Vec::new());
    for (at, line) in text.lines().enumerate() {
        let place = format!("{record}:{}", at + 1);
        let was: L = serde_json::from_str(line)
            .map_err(|error| format!("{place}: {error}"))
            .expect("a line of a record");
        let now = ask(&was);
        if was.is_answered() {
            found.extend(
                was.differences(&now).iter().map(|difference| format!("{place}: {difference}")),
            );
            lines.push(line.to_owned());
        } else {
            assert!(
                records,
                "{place} has no answer yet; `{RECORD}=1 cargo test -p kvstore --test it compat` adds it"
            );
            lines.push(serde_json::to_string(&now).expect("JSON"));
        }
    }
    if records {
        std::fs::write(&path, lines.join("\n") + "\n").expect("a record");
    }
    assert!(!lines.is_empty(), "{record} is empty");
    only_accepted(record, &found);
}
