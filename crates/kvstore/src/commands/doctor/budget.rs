//! Checks that the memory budget fits within the machine's memory and the cgroup limit of this
//! process.

use std::fs;

use indicatif::BinaryBytes;

use super::diagnosis::Diagnosis;
use crate::memory_limit::{MemoryLimit, budget_advice, meminfo_bytes, recommended_budget_max};

const MEMORY_CHECK: &str = "memory";
const SWAP_CHECK: &str = "swap";
const MIB: u64 = 1 << 20;
/// Swap usage above this number of bytes suggests that memory in active use has been swapped out.
const SWAPPED_MAX: u64 = 256 * MIB;

pub(super) fn diagnose(budget_mb: u64) -> Vec<Diagnosis> {
    let meminfo = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let swap_total = meminfo_bytes(&meminfo, "SwapTotal:");
    let swap_free = meminfo_bytes(&meminfo, "SwapFree:");

    let budget_bytes = budget_mb << 20;
    let mut diagnoses = vec![evaluate_budget(budget_bytes, MemoryLimit::of_this_process())];
    diagnoses.extend(evaluate_swap(swap_total, swap_free));
    diagnoses
}

fn evaluate_budget(budget: u64, limit: Option<MemoryLimit>) -> Diagnosis {
    let Some(MemoryLimit { bytes: limit, is_cgroup }) = limit else {
        return Diagnosis::ok(MEMORY_CHECK, "the amount of system memory is unknown");
    };

    let source = if is_cgroup { "the cgroup allows" } else { "this machine has" };
    let detail = format!(
        "the budget is {} of the {} that {source}",
        BinaryBytes(budget),
        BinaryBytes(limit)
    );

    let recommended_max = recommended_budget_max(limit);
    let advice = budget_advice(limit);
    if budget > limit {
        Diagnosis::problem(MEMORY_CHECK, detail, advice)
    } else if budget > recommended_max {
        Diagnosis::warning(
            MEMORY_CHECK,
            format!("{detail}, which leaves little for the system"),
            advice,
        )
    } else {
        Diagnosis::ok(MEMORY_CHECK, detail)
    }
}

fn evaluate_swap(total: Option<u64>, free: Option<u64>) -> Option<Diagnosis> {
    let used = total?.saturating_sub(free?);
    if used <= SWAPPED_MAX {
        return Some(Diagnosis::ok(SWAP_CHECK, "little or no memory is swapped out"));
    }

    let detail =
        format!("{} are swapped out, so this machine may be short of memory", BinaryBytes(used));
    let advice = "lower --memory-mb or add memory, because swapping makes the cache slow";
    Some(Diagnosis::warning(SWAP_CHECK, detail, advice))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::doctor::DiagnosisLevel;

    #[test]
    fn lower_of_machine_memory_and_cgroup_limit_applies() {
        let level = |mib: u64, machine: u64, group: Option<u64>| {
            let limit = MemoryLimit::lower_of(Some(machine << 20), group.map(|mib| mib << 20));
            evaluate_budget(mib << 20, limit).level
        };
        assert_eq!(level(512, 4_096, None), DiagnosisLevel::Ok);
        assert_eq!(level(512, 4_096, Some(600)), DiagnosisLevel::Warning);
        assert_eq!(level(512, 4_096, Some(500)), DiagnosisLevel::Problem);
        assert_eq!(level(5_000, 4_096, Some(9_000)), DiagnosisLevel::Problem);
    }

    #[test]
    fn advice_never_names_a_budget_that_the_server_rejects() {
        for (limit_mb, expected) in [
            (32, "provide at least 128 MiB"),
            (64, "provide at least 128 MiB"),
            (85, "provide at least 128 MiB"),
            (86, "set --memory-mb to at most 64"),
            (512, "set --memory-mb to at most 384"),
        ] {
            let limit = MemoryLimit::lower_of(None, Some(limit_mb * MIB));
            let diagnosis = format!("{:?}", evaluate_budget(512 * MIB, limit));
            assert!(diagnosis.contains(expected), "{limit_mb} MiB: {diagnosis}");
        }
    }

    #[test]
    fn high_swap_usage_is_a_warning() {
        assert_eq!(
            meminfo_bytes("MemTotal:  10 kB\nSwapTotal: 3 kB\n", "SwapTotal:"),
            Some(3 << 10)
        );
        let level =
            |used: u64| evaluate_swap(Some(1 << 30), Some((1 << 30) - used)).expect("known").level;
        assert_eq!(
            (level(0), level(SWAPPED_MAX + 1)),
            (DiagnosisLevel::Ok, DiagnosisLevel::Warning)
        );
    }
}
