//! Decides how much of the disk a [cache](kvstore_storage::CacheSettings) may fill.
//!
//! A part of the volume is available for the storage engine's files. The live data may take two thirds
//! of that space, and the rest is for garbage and compactions. Cache writes wait while it is full, so
//! they stop well before other writes.
//!
//! By default, that space excludes the whole change feed and the free space below which the disk alert
//! fires. An operator who has chosen the size of the cache may use both, like other data does.

use kvstore_storage::CacheRoom;

use super::{free_space::threshold_bytes, reserve};
use crate::{
    config::EmbeddedConfig,
    limits::{CACHE_MARGIN_BYTES, LOG_OVERHEAD_BYTES},
};

/// The disk space for each 100 bytes of live data, as in the manual's "Size a volume".
const ROOM_PERCENT: u64 = 150;
/// The additional space of a cluster node, because it may have to receive a Raft snapshot.
const SNAPSHOT_PERCENT: u64 = 100;
/// The least space for each 100 bytes of live data, after the compactions have taken their share.
const BUSY_ROOM_PERCENT: u64 = 130;

/// The measurements of a data directory at one moment.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DiskReading {
    /// The free space plus the size of the data directory.
    pub(crate) capacity_bytes: u64,
    pub(crate) free_bytes: u64,
    pub(crate) file_bytes: u64,
    pub(crate) unflushed_bytes: u64,
    pub(crate) log_bytes: u64,
    pub(crate) working_bytes: u64,
    pub(crate) clean_rounds: u64,
}

pub(crate) struct CachePlan {
    has_chosen_size: bool,
    floor_bytes: u64,
    /// The size of the log that the cache must not displace.
    log_bytes: u64,
    /// The log that an outage of the archive can hold back.
    archive_bytes: u64,
    room_percent: u64,
}

impl CachePlan {
    /// Returns `None` if the store has no cache.
    pub(crate) fn new(config: &EmbeddedConfig, floor_bytes: u64, is_replica: bool) -> Option<Self> {
        let has_chosen_size = config.cache.as_ref()?.bytes_max().is_some();
        let mut plan = Self {
            has_chosen_size,
            floor_bytes,
            log_bytes: LOG_OVERHEAD_BYTES,
            archive_bytes: 0,
            room_percent: ROOM_PERCENT,
        };

        if !has_chosen_size {
            plan.log_bytes += config.change_retention.bytes;
            plan.archive_bytes = config.archive_retention_bytes.unwrap_or(0);
            if is_replica {
                plan.room_percent += SNAPSHOT_PERCENT;
            }
        }
        Some(plan)
    }

    pub(crate) fn room(&self, disk: DiskReading) -> CacheRoom {
        let data_bytes = disk.file_bytes + disk.unflushed_bytes;
        let idle_room = self.room_bytes(disk.capacity_bytes, 0).saturating_sub(self.archive_bytes);
        let busy_room = self.room_bytes(disk.capacity_bytes, disk.working_bytes);
        let live_bytes_max =
            (idle_room / self.room_percent * 100).min(busy_room / BUSY_ROOM_PERCENT * 100);

        // The engine deletes old log files before it rejects a write.
        let purgeable_bytes = disk.log_bytes.saturating_sub(LOG_OVERHEAD_BYTES);
        let free_bytes = disk.free_bytes.saturating_sub(disk.unflushed_bytes);
        let durable_free_bytes = free_bytes
            .saturating_add(purgeable_bytes)
            .saturating_sub(threshold_bytes(self.floor_bytes, disk.working_bytes));

        // The free space counts as well, because a backup or another program may fill the volume.
        let usable_bytes = if self.has_chosen_size { purgeable_bytes } else { 0 };
        let above_level = free_bytes
            .saturating_add(usable_bytes)
            .saturating_sub(self.level_bytes(disk.working_bytes));

        CacheRoom {
            data_bytes,
            live_bytes_max,
            cache_free_bytes: busy_room.saturating_sub(data_bytes).min(above_level),
            durable_free_bytes,
            clean_rounds: disk.clean_rounds,
        }
    }

    fn room_bytes(&self, capacity_bytes: u64, working_bytes: u64) -> u64 {
        let fixed_bytes = reserve::RUNNING_BYTES + self.log_bytes;
        capacity_bytes.saturating_sub(fixed_bytes).saturating_sub(self.level_bytes(working_bytes))
    }

    /// Returns the free space that cache writes must leave.
    fn level_bytes(&self, working_bytes: u64) -> u64 {
        let threshold_bytes = threshold_bytes(self.floor_bytes, working_bytes);
        let margin_bytes = if self.has_chosen_size {
            CACHE_MARGIN_BYTES
        } else {
            threshold_bytes.max(CACHE_MARGIN_BYTES)
        };
        threshold_bytes + margin_bytes + working_bytes
    }
}

#[cfg(test)]
mod tests {
    use kvstore_storage::CacheSettings;

    use super::*;

    const MIB: u64 = 1 << 20;

    fn plan(bytes_max: Option<u64>, archive_mib: Option<u64>, is_replica: bool) -> CachePlan {
        let config = EmbeddedConfig {
            cache: CacheSettings::new(vec!["db1:".into()], bytes_max),
            archive_retention_bytes: archive_mib.map(|mib| mib * MIB),
            ..EmbeddedConfig::new("")
        };
        CachePlan::new(&config, 256 * MIB, is_replica).unwrap()
    }

    /// A volume with the reserve, a full change feed and this much data.
    fn disk(volume_mib: u64, data_mib: u64) -> DiskReading {
        DiskReading {
            capacity_bytes: volume_mib * MIB,
            free_bytes: volume_mib.saturating_sub(80 + 448 + data_mib) * MIB,
            file_bytes: data_mib * MIB,
            unflushed_bytes: 0,
            log_bytes: 448 * MIB,
            working_bytes: 0,
            clean_rounds: 0,
        }
    }

    #[test]
    fn live_data_leaves_what_the_manual_requires() {
        for (plan, volume_mib, live_mib) in [
            (plan(None, None, false), 768, 0),
            (plan(None, None, false), 1_200, 106),
            (plan(None, None, false), 3_072, 1_354),
            (plan(None, None, true), 3_072, 812),
            (plan(None, Some(4_096), false), 8_192, 2_037),
            (plan(Some(1 << 40), Some(4_096), true), 768, 95),
        ] {
            // Garbage must not lower the limit.
            for data_mib in [0, live_mib, live_mib * 3 / 2] {
                assert_eq!(plan.room(disk(volume_mib, data_mib)).live_bytes_max / MIB, live_mib);
            }
        }
    }

    #[test]
    fn cache_stops_before_the_alert_and_before_other_writes() {
        for data_mib in (0..2_600).step_by(20) {
            for working_mib in [0, 100, 400] {
                let disk =
                    DiskReading { working_bytes: working_mib * MIB, ..disk(3_072, data_mib) };
                let alert_bytes = 2 * threshold_bytes(256 * MIB, disk.working_bytes);
                let room = plan(None, None, false).room(disk);
                assert!(room.cache_free_bytes <= disk.free_bytes.saturating_sub(alert_bytes));

                let room = plan(Some(1 << 40), None, false).room(disk);
                let before_others = room.durable_free_bytes.saturating_sub(CACHE_MARGIN_BYTES);
                assert!(room.cache_free_bytes <= before_others);
            }
        }
    }
}
