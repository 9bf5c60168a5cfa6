//! Reads `accepted.txt`, which lists the intentional differences, each indented under its reason.
//! Both an unlisted difference and a listed difference that no longer occurs fail the test.

use std::collections::BTreeSet;

use super::fixture_path;

/// Returns each reason together with its differences.
fn accepted() -> Vec<(String, Vec<String>)> {
    let text =
        std::fs::read_to_string(fixture_path("accepted.txt")).expect("the accepted differences");
    let mut reasons: Vec<(String, Vec<String>)> = Vec::new();
    for line in text.lines().filter(|line| !line.is_empty()) {
        match line.strip_prefix("  ") {
            Some(difference) => reasons
                .last_mut()
                .expect("a reason before the first difference")
                .1
                .push(difference.to_owned()),
            None => reasons.push((line.to_owned(), Vec::new())),
        }
    }
    reasons
}

/// Asserts that the differences found in a recording are exactly the ones that `accepted.txt` lists
/// for it.
#[track_caller]
pub(super) fn assert_only_accepted_differences(recording: &str, found: &[String]) {
    let accepted = accepted();
    let accepted: BTreeSet<&str> = accepted
        .iter()
        .flat_map(|(_, lines)| lines)
        .map(String::as_str)
        .filter(|line| line.starts_with(recording))
        .collect();
    let found: BTreeSet<&str> = found.iter().map(String::as_str).collect();
    let new: Vec<_> = found.difference(&accepted).map(|line| format!("  {line}")).collect();
    let unused: Vec<_> = accepted.difference(&found).copied().collect();
    assert!(
        new.is_empty(),
        "Stored data gets other responses than from the version that wrote it. If the change is \
         intentional, add these lines to crates/kvstore/tests/compat/accepted.txt under \
         their reason, and document the change in the upgrade notes of CHANGELOG.md:\n\
         {}",
        new.join("\n")
    );
    assert!(
        unused.is_empty(),
        "accepted.txt lists differences that do not occur:\n{}",
        unused.join("\n")
    );
}

#[test]
fn accepted_differences_have_a_reason_and_a_recording() {
    for (reason, differences) in accepted() {
        assert!(!differences.is_empty(), "no difference is listed under this reason: {reason}");
        for difference in differences {
            let recording = difference.split(':').next().expect("a recording name");
            assert!(
                fixture_path(recording).is_file(),
                "the recording does not exist: {difference}"
            );
        }
    }
}
