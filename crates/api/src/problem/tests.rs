//! The table of kinds, and the four places that name a refusal's reason.

use std::{collections::BTreeSet, io::Read as _, sync::Mutex};

use metrics_exporter_prometheus::PrometheusBuilder;

use super::*;

#[test]
fn each_kind_has_a_type_of_its_own() {
    let slugs: BTreeSet<_> = Kind::ALL.iter().map(|kind| kind.row().1).collect();
    assert_eq!(slugs.len(), Kind::ALL.len(), "{slugs:?}");
}

/// Reason, statuses and advice of each row under "Refusals".
fn documented() -> Vec<[&'static str; 3]> {
    let (_, rest) = include_str!("../../../../docs/operations.md").split_once("\n## Refusals\n").expect("the section");
    let rows = rest.lines().take_while(|line| !line.starts_with("## ")).filter(|line| line.starts_with("| `"));
    rows.map(|row| [1, 2, 4].map(|cell| row.split('|').nth(cell).expect(row).trim_matches([' ', '`']))).collect()
}

#[test]
fn answer_metric_log_and_documentation_name_each_reason_by_one_word() {
    let rows = documented();
    let words: Vec<_> = Reason::ALL.iter().map(|reason| reason.word()).collect();
    assert_eq!(rows.iter().map(|[word, ..]| *word).collect::<Vec<_>>(), words, "the rows of docs/operations.md#refusals");
    let recorder = PrometheusBuilder::new().build_recorder();
    let _recording = metrics::set_default_local_recorder(&recorder);
    for (&reason, [word, statuses, advice]) in Reason::ALL.iter().zip(rows) {
        let (mut reader, writer) = std::io::pipe().unwrap();
        let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(Mutex::new(writer)).finish();
        let [problem, _] = tracing::subscriber::with_default(subscriber, || [reason; 2].map(Problem::from));
        let (status, answer) = problem.document("-", true);
        assert!(answer.contains(&format!(r#""reason":"{word}","outcome":"not_applied""#)) || status == 429, "{answer}");
        assert!(answer.contains(&format!(r#""reason":"{word}""#)), "{answer}");
        assert!(statuses.contains(status.as_str()) && !advice.is_empty(), "the row of {word}, which gets {status}");
        let metrics = recorder.handle().render();
        assert!(metrics.contains(&format!("kvstore_refusals_total{{reason=\"{word}\"}} 2\n")), "{word} in {metrics}");
        let mut log = String::new();
        reader.read_to_string(&mut log).unwrap();
        assert_eq!(log.matches(&format!("requests are refused reason=\"{word}\"")).count(), 1, "one line for both: {log}");
    }
    assert!(recorder.handle().render().contains("kvstore_shed_total 2\n"));
}
