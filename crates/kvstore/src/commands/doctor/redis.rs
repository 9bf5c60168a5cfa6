//! Checks the Redis cache if `REDIS_URL` is set. An unavailable cache only reduces performance.
//! Redis must not evict keys, because the cache relies on invalidation markers stored in Redis to
//! avoid serving stale values.

use indicatif::BinaryBytes;
use kvstore_postgres::RedisFacts;

use super::diagnosis::Diagnosis;
use crate::settings::ServerSettings;

const CHECK: &str = "redis";
/// The oldest major version of Redis that is still maintained upstream.
const MAJOR_MIN: u32 = 6;

pub(super) async fn diagnose(settings: &ServerSettings) -> Option<Diagnosis> {
    let cache = settings.cache.config()?;
    Some(match kvstore_postgres::examine_redis(&cache).await {
        Ok(facts) => evaluate(&facts),
        Err(error) => {
            let advice = "check REDIS_URL and that Redis is running; until then, every read goes \
                to the database";
            Diagnosis::warning(CHECK, error.to_string(), advice)
        }
    })
}

fn evaluate(facts: &RedisFacts) -> Diagnosis {
    let has_memory_limit = facts.memory_max > 0;
    let memory = if has_memory_limit {
        format!(
            "{} of memory, of which {} are used",
            BinaryBytes(facts.memory_max),
            BinaryBytes(facts.memory_used)
        )
    } else {
        "any amount of memory".to_owned()
    };
    let detail = format!(
        "Redis {} may use {memory} ({}), and responds in {:.1?}",
        facts.version, facts.policy, facts.round_trip
    );

    let evicts = has_memory_limit && facts.policy != "noeviction";
    let major = facts.version.split('.').next().and_then(|major| major.parse::<u32>().ok());
    if facts.role != "master" {
        Diagnosis::warning(
            CHECK,
            format!("{detail}; it is a replica, so it is not used"),
            "point REDIS_URL to the primary",
        )
    } else if facts.is_cluster {
        Diagnosis::warning(
            CHECK,
            format!("{detail}; it is in cluster mode, so it is not used"),
            "use a Redis server without cluster_enabled",
        )
    } else if evicts {
        Diagnosis::warning(
            CHECK,
            format!("{detail}; it may evict invalidation markers, so it is not used"),
            "set maxmemory-policy to noeviction",
        )
    } else if major.is_some_and(|major| major < MAJOR_MIN) {
        Diagnosis::warning(CHECK, detail, "upgrade to Redis 6 or later for security fixes")
    } else {
        Diagnosis::ok(CHECK, detail)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::commands::doctor::DiagnosisLevel;

    #[test]
    fn eviction_policy_with_a_memory_limit_is_a_warning() {
        let level = |memory_max: u64, policy: &str| {
            let facts = RedisFacts {
                version: "7.0.15".into(),
                role: "master".into(),
                is_cluster: false,
                memory_max,
                memory_used: 1,
                policy: policy.into(),
                round_trip: Duration::from_millis(1),
            };
            evaluate(&facts).level
        };
        assert_eq!(level(0, "noeviction"), DiagnosisLevel::Ok);
        assert_eq!(
            level(0, "allkeys-lru"),
            DiagnosisLevel::Ok,
            "without a limit nothing is evicted"
        );
        assert_eq!(level(9, "noeviction"), DiagnosisLevel::Ok);
        assert_eq!(level(9, "allkeys-lru"), DiagnosisLevel::Warning);
    }
}
