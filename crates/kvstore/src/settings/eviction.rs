//! The settings that declare keys disposable.

use anyhow::{anyhow, ensure};
use clap::Args;
use kvstore_service::check_cache_prefix;
use kvstore_storage::CacheSettings;
use serde::{Deserialize, Serialize};

use super::{SIZE_MB_MAX, StorageBackend, check_literal, flags::LIMITS, parse_mib};

/// Which keys are a cache, and how large it may be.
#[derive(Clone, Args, Serialize, Deserialize)]
#[group(skip)]
pub(crate) struct EvictionSettings {
    /// Prefix of the keys that are a cache, whose oldest writes are evicted when it is full
    ///
    /// `db1:` makes Redis database 1 a cache. For several prefixes, repeat the flag or separate them
    /// with commas. No other key is ever evicted. Use the same value on all nodes.
    #[arg(long, env = "KVSTORE_CACHE_PREFIX", value_name = "PREFIX", value_delimiter = ',', help_heading = LIMITS)]
    cache_prefix: Vec<String>,

    /// Approximate size limit of that cache, in MiB [default: the space that other data leaves]
    ///
    /// You can also specify a unit, as in 512M or 2G. The cache still shrinks if other data needs the
    /// disk. PostgreSQL nodes require this setting with `--cache-prefix`.
    #[arg(long, env = "KVSTORE_CACHE_MAX_MB", value_name = "MIB", value_parser = parse_mib, help_heading = LIMITS)]
    cache_max_mb: Option<u64>,
}

impl EvictionSettings {
    /// Returns `None` if no key may be evicted.
    pub(crate) fn cache(&self) -> Option<CacheSettings> {
        CacheSettings::new(self.cache_prefix.clone(), self.cache_max_mb.map(|mib| mib << 20))
    }

    /// Removes the spaces of a list such as `db1:, db2:`. Without the delimiter at its end, a prefix
    /// could be meant to include a space, so [`Self::check`] refuses it instead.
    pub(super) fn normalize(&mut self) {
        for prefix in &mut self.cache_prefix {
            if prefix.trim().ends_with([':', '/']) {
                *prefix = prefix.trim().to_owned();
            }
        }
    }

    /// Reports an element of the settings file such as `"db1:,db2:"`, which is a single prefix.
    pub(super) fn joined_prefixes_warning(&self) -> Option<String> {
        let looks_joined = |prefix: &&String| prefix.contains(":,") || prefix.contains("/,");
        let prefix = self.cache_prefix.iter().find(looks_joined)?;
        Some(format!(
            "cache_prefix {prefix:?} is one prefix that contains a comma; to name several \
             prefixes, make each one an element of the array"
        ))
    }

    pub(super) fn check(&self, storage: StorageBackend) -> anyhow::Result<()> {
        for prefix in &self.cache_prefix {
            check_cache_prefix(prefix)
                .map_err(|reason| anyhow!("cache_prefix {prefix:?} {reason}"))?;
            check_literal("cache_prefix", prefix)?;
        }

        let Some(mib) = self.cache_max_mb else {
            ensure!(
                self.cache_prefix.is_empty() || matches!(storage, StorageBackend::Embedded),
                "a PostgreSQL node cannot see the database's disk, so cache_prefix needs a size; set \
                 --cache-max-mb"
            );
            return Ok(());
        };

        ensure!(
            !self.cache_prefix.is_empty(),
            "cache_max_mb is set, but no key is evictable; set --cache-prefix"
        );
        ensure!(
            mib > 0,
            "cache_max_mb is 0; it must be at least 1, or omit it to use the free disk"
        );
        ensure!(mib <= SIZE_MB_MAX, "cache_max_mb is {mib}, which is too large; the unit is MiB");
        Ok(())
    }
}
