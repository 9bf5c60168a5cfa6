//! The table of kinds, and the four places that name a refusal's reason.

use std::{collections::BTreeSet, io::Read as _, sync::Mutex};

use metrics_exporter_prometheus::PrometheusBuilder;

use super::*;

#[test]
fn each_kind_has_a_type_of_its_own() {
    let slugs: BTreeSet<_> = Kind::ALL.iter().map(|kind| kind.row().1).collect();
    assert_eq!(slugs.len(), Kind::ALL.len(), "{slugs:?}");
}

#[test]
fn answer_metric_log_and_documentation_name_each_reason_by_one_word() {
    let recorder = PrometheusBuilder::new().build_recorder();
    let _recording = metrics::set_default_local_recorder(&recorder);
    for &reason in Reason::ALL {
        let word = reason.word();
        let (mut reader, writer) = std::io::pipe().unwrap();
        let subscriber =
            tracing_subscriber::fmt().with_ansi(false).with_writer(Mutex::new(writer)).finish();
        let [problem, _] =
            tracing::subscriber::with_default(subscriber, || [reason; 2].map(Problem::from));
        let (status, answer) = problem.document("-", true);
        assert!(
            answer.contains(&format!(r#""reason":"{word}","outcome":"not_applied""#))
                || status == 429,
            "{answer}"
        );
        assert!(answer.contains(&format!(r#""reason":"{word}""#)), "{answer}");
        assert!(
            reference::page().contains(&format!("| `{word}` | {}", status.as_str())),
            "no row for {word} with status {status}"
        );
        let metrics = recorder.handle().render();
        assert!(
            metrics.contains(&format!("kvstore_refusals_total{{reason=\"{word}\"}} 2\n")),
            "{word} in {metrics}"
        );
        let mut log = String::new();
        reader.read_to_string(&mut log).unwrap();
        assert_eq!(
            log.matches(&format!("requests are refused reason=\"{word}\"")).count(),
            1,
            "one line for both: {log}"
        );
    }
    assert!(recorder.handle().render().contains("kvstore_shed_total 2\n"));
}
