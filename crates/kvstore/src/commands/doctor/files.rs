//! Checks the open file limit. Each connection and each SST file needs one file descriptor.

use rustix::process::{Resource, getrlimit};

use super::diagnosis::Diagnosis;
use crate::resources::STORE_FILES;

const CHECK: &str = "files";

pub(super) fn diagnose(connections: usize) -> Diagnosis {
    // Check the hard limit, because `serve` raises the soft limit to match it.
    evaluate(getrlimit(Resource::Nofile).maximum, connections as u64)
}

fn evaluate(limit: Option<u64>, connections: u64) -> Diagnosis {
    let needed = connections.saturating_add(STORE_FILES);
    match limit {
        Some(limit) if limit < needed => {
            let detail = format!(
                "the open file limit is {limit}, but {connections} connections and {STORE_FILES} \
                 data files need {needed}"
            );
            let advice = format!(
                "raise the limit (`ulimit -Hn {needed}`, or LimitNOFILE={needed} in the unit), or \
                 lower --max-connections"
            );
            Diagnosis::warning(CHECK, detail, advice)
        }
        Some(limit) => Diagnosis::ok(
            CHECK,
            format!("the open file limit of {limit} is enough for {connections} connections"),
        ),
        None => Diagnosis::ok(CHECK, "there is no open file limit"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::doctor::DiagnosisLevel;

    #[test]
    fn connections_and_sst_files_must_fit_the_limit() {
        assert_eq!(evaluate(Some(1_024), 10_000).level, DiagnosisLevel::Warning);
        assert_eq!(evaluate(Some(14_096), 10_000).level, DiagnosisLevel::Ok);
        assert_eq!(evaluate(None, 10_000).level, DiagnosisLevel::Ok);
    }
}
