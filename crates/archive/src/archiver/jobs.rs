//! The names under which the archiver's periodic work is reported when it keeps failing.

use kvstore_storage::job_health;

pub(super) const UPLOAD: &str = "upload the log to the archive";
pub(super) const SNAPSHOT: &str = "upload a snapshot to the archive";
pub(super) const VERIFICATION: &str = "verify the archive";
pub(super) const SCAN: &str = "scan the archive";
pub(super) const RETENTION: &str = "delete expired objects from the archive";

/// Forgets all failures, because a node that is no longer the leader does not retry the work.
pub(super) fn clear_all() {
    for job in [UPLOAD, SNAPSHOT, VERIFICATION, SCAN, RETENTION] {
        job_health::clear(job);
    }
}
