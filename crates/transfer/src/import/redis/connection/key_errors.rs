//! Separates the errors that concern one key from those that leave a question about the source unanswered.

use anyhow::bail;

pub(super) const MOVING_SLOTS: &str = "the slots of this Redis Cluster node are moving, or the node \
    is not a master; import from the masters, and suspend resharding until the move is complete";

/// Returns if Redis has rejected a read because of that key, which may then be skipped.
pub(crate) fn check_key_error(error: &str) -> anyhow::Result<()> {
    let error = error.trim_end();
    match error.split(' ').next().unwrap_or_default() {
        // The key has changed between two commands.
        "WRONGTYPE" | "NOGROUP" => Ok(()),
        "MOVED" | "ASK" => bail!("Redis has replied {error}, so {MOVING_SLOTS}"),
        "NOPERM" if !error.contains("to run") => Ok(()),
        "NOPERM" => bail!("{error}; allow the Redis user that command, or import an RDB file"),
        _ => bail!("Redis has rejected the read ({error}); try again, or import an RDB file"),
    }
}
