//! Generates `metrics.md`, which lists the metrics by section.

use super::{
    assert_page, code_list,
    metric_sources::{DocumentedMetric, collect_metrics},
    table,
};

const INTRODUCTION: &str = "# Metrics\n\nThe server exports these metrics at `/metrics` in the \
    Prometheus text format. Metrics for a feature, such as clustering or archiving, appear only \
    if the feature is in use.\n\n";

/// The sections of the page, with the name prefixes that belong in each. The longest matching
/// prefix wins.
const SECTIONS: &[(&str, &[&str])] = &[
    ("Requests", &["kvstore_in_flight_", "kvstore_refusals_", "kvstore_request", "kvstore_shed_"]),
    ("Redis protocol", &["kvstore_redis_"]),
    ("Collections", &["kvstore_collector_", "kvstore_expired_fields_"]),
    ("Connections and TLS", &["kvstore_connections", "kvstore_tls_"]),
    ("Change feed", &["kvstore_changes_", "kvstore_listeners"]),
    (
        "Storage",
        &[
            "kvstore_applied_",
            "kvstore_clock_",
            "kvstore_committer_",
            "kvstore_disk_",
            "kvstore_entry_cache_",
            "kvstore_idempotency_",
            "kvstore_reclaim",
            "kvstore_failing_jobs",
        ],
    ),
    ("Eviction", &["kvstore_evict"]),
    ("Write-ahead log", &["kvstore_engine_wal_", "kvstore_log_sync_"]),
    ("Storage engine (RocksDB)", &["kvstore_engine_"]),
    ("Backups and archiving", &["kvstore_archive_", "kvstore_backup_"]),
    ("Cluster", &["kvstore_cluster_"]),
    ("Redis cache for PostgreSQL", &["kvstore_cache_"]),
    ("Process", &["kvstore_build_", "kvstore_log_lines_", "process_"]),
];

#[test]
fn metrics_page_is_up_to_date() {
    let metrics = collect_metrics();

    let mut page = INTRODUCTION.to_owned();
    for (title, _) in SECTIONS {
        let rows = metrics
            .iter()
            .filter(|(name, _)| section_of(name) == *title)
            .map(|(name, metric)| metric_row(name, metric));
        page += &format!("## {title}\n\n{}", table(["Metric", "Type", "Description"], rows));
    }

    assert_page("metrics.md", &page);
}

fn section_of(name: &str) -> &'static str {
    let mut candidates = Vec::new();
    for (title, prefixes) in SECTIONS {
        for prefix in prefixes.iter().filter(|prefix| name.starts_with(**prefix)) {
            candidates.push((*title, prefix.len()));
        }
    }

    let longest = candidates.into_iter().max_by_key(|(_, prefix_length)| *prefix_length);
    let Some((title, _)) = longest else { panic!("{name} matches no section") };
    title
}

fn metric_row(name: &str, metric: &DocumentedMetric) -> [String; 3] {
    let Some((metric_type, mut description)) = metric.type_and_description.clone() else {
        panic!("{name} has no description");
    };
    if !metric.labels.is_empty() {
        description += &format!(" Labels: {}.", code_list(&metric.labels));
    }
    [format!("`{name}`"), metric_type.to_owned(), description]
}
