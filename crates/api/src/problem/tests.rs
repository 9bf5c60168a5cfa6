//! Tests that problem types are unique, and that responses, metrics, logs and the manual use the
//! same reason codes.

use std::{collections::BTreeSet, io::Read as _, sync::Mutex};

use kvstore_service::{Rejection, RejectionClass};
use metrics_exporter_prometheus::PrometheusBuilder;

use super::{conversions::from_rejection, *};

#[test]
fn problem_types_are_unique() {
    let slugs: BTreeSet<_> = ProblemKind::ALL.iter().map(|kind| kind.slug()).collect();
    assert_eq!(slugs.len(), ProblemKind::ALL.len(), "{slugs:?}");
}

#[test]
fn reason_codes_match_in_responses_metrics_logs_and_manual() {
    let recorder = PrometheusBuilder::new().build_recorder();
    let _recording = metrics::set_default_local_recorder(&recorder);
    for &reason in RejectionReason::ALL {
        let code = reason.code();
        let (mut reader, writer) = std::io::pipe().unwrap();
        let subscriber =
            tracing_subscriber::fmt().with_ansi(false).with_writer(Mutex::new(writer)).finish();
        let [problem, _] =
            tracing::subscriber::with_default(subscriber, || [reason; 2].map(ApiProblem::from));
        let (status, body) = problem.document("-", true);
        assert!(
            body.contains(&format!(r#""reason":"{code}","outcome":"not_applied""#))
                || status == 429,
            "{body}"
        );
        assert!(body.contains(&format!(r#""reason":"{code}""#)), "{body}");
        assert!(
            reference::page().contains(&format!("| `{code}` | {}", status.as_str())),
            "no row for {code} with status {status}"
        );
        let metrics = recorder.handle().render();
        assert!(
            metrics.contains(&format!("kvstore_refusals_total{{reason=\"{code}\"}} 2\n")),
            "{code} in {metrics}"
        );
        let mut log = String::new();
        reader.read_to_string(&mut log).unwrap();
        assert_eq!(
            log.matches(&format!("rejecting requests reason=\"{code}\"")).count(),
            1,
            "both rejections should produce a single log line: {log}"
        );
    }
    assert!(recorder.handle().render().contains("kvstore_shed_total 2\n"));
}

#[test]
fn repeated_rejections_neither_flood_the_log_nor_hide_other_failures() {
    let rejected = |reason, class| {
        from_rejection(Rejection { class, cause: Some("outage".into()), ..Rejection::from(reason) })
    };
    for (problem, expected) in [
        (rejected(RejectionReason::DatabaseUnavailable, RejectionClass::Unavailable), 10..50),
        (rejected(RejectionReason::DatabaseUnavailable, RejectionClass::OutcomeUnknown), 10..50),
        (rejected(RejectionReason::StoreFailed, RejectionClass::Unavailable), 10..50),
        (ApiProblem::panicked("bug"), 50..51),
    ] {
        let (reader, writer) = std::io::pipe().unwrap();
        let log = std::thread::spawn(|| std::io::read_to_string(reader).unwrap());
        let subscriber = tracing_subscriber::fmt().with_writer(Mutex::new(writer)).finish();
        tracing::subscriber::with_default(subscriber, || {
            (0..50).for_each(|_| problem.log("id", "put_value"));
        });
        let log = log.join().unwrap();
        assert!(expected.contains(&log.lines().count()), "{log}");
    }
}
