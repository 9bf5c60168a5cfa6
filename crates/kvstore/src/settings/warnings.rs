//! Finds settings that are valid but probably do not have the intended effect. `serve`, `config`
//! and `doctor` all report them.

use std::net::Ipv4Addr;

use kvstore_types::limits::{CONNECTIONS_MAX_DEFAULT, VALUE_BYTES_MAX_DEFAULT};

use super::{ServerSettings, StorageBackend, listen::RedisListen};
use crate::{
    memory_limit::{MemoryLimit, budget_advice, recommended_budget_max},
    processor,
};

impl ServerSettings {
    /// Returns one message for each doubtful setting. The messages contain no secrets.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        warnings.extend(self.redis_listen_warning());
        warnings.extend(self.cache.unused_warning(self.storage).map(str::to_owned));
        warnings.extend(self.eviction.joined_prefixes_warning());
        warnings.extend(self.unreachable_limit_warnings());
        if matches!(self.storage, StorageBackend::Embedded) {
            warnings.extend(processor::checksum_warning().map(str::to_owned));
        }
        warnings
    }

    /// Returns a warning if the memory budget does not fit in the machine or the cgroup.
    pub(crate) fn memory_warning(&self) -> Option<String> {
        let limit = MemoryLimit::of_this_process()?;
        if self.memory_mb << 20 <= recommended_budget_max(limit.bytes) {
            return None;
        }

        let name = if limit.is_cgroup { "the cgroup limit" } else { "this machine's memory" };
        Some(format!(
            "the memory budget of {} MiB is too large for {name} of {} MiB, so the kernel may \
             kill or throttle the server; {}",
            self.memory_mb,
            limit.bytes >> 20,
            budget_advice(limit.bytes)
        ))
    }

    fn redis_listen_warning(&self) -> Option<String> {
        let RedisListen::ImplicitLoopback(port) = self.redis_listen? else { return None };
        let http = self.listen.ip();
        if http == Ipv4Addr::LOCALHOST {
            return None;
        }

        Some(format!(
            "the Redis port listens only on 127.0.0.1 because redis_listen is :{port}, but HTTP \
             listens on {http}; use `--redis-listen {port}` to listen on {http} too, or \
             `--redis-listen 127.0.0.1:{port}` to keep the port local"
        ))
    }

    /// Reports limits that the operator changed but that the memory budget overrides.
    fn unreachable_limit_warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();

        let body_bytes_max = (self.memory_mb << 20) / 8;
        let is_value_limit_changed = self.max_value_bytes != VALUE_BYTES_MAX_DEFAULT;
        if is_value_limit_changed && self.max_value_bytes as u64 > body_bytes_max {
            warnings.push(format!(
                "max_value_bytes is {}, but a request body can use only an eighth of the memory \
                 budget, which is {body_bytes_max} bytes; raise --memory-mb",
                self.max_value_bytes
            ));
        }

        let connections_max = self.connections_allowed_by_memory();
        let is_connection_limit_raised = self.max_connections > CONNECTIONS_MAX_DEFAULT;
        if is_connection_limit_raised && self.max_connections > connections_max {
            warnings.push(format!(
                "max_connections is {}, but the memory budget allows only {connections_max} \
                 connections; raise --memory-mb",
                self.max_connections
            ));
        }
        warnings
    }
}
