//! Tests that comments and other stray text are reported in every setting.

use tempfile::TempDir;

use crate::support::running::{ServerProcess, expect_exit, kvstore, run, text};

/// Returns everything that `kvstore config` prints with one variable set.
fn config_output(variable: &str, value: &str) -> String {
    let mut command = kvstore(&["config"]);
    command.env(variable, value);
    let output = run(command, b"");
    text(&output.stdout) + &text(&output.stderr)
}

#[test]
fn every_setting_reports_a_comment_and_cr_line_endings() {
    let help = expect_exit(&run(kvstore(&["serve", "--help"]), b""), 0);
    let variables: Vec<_> =
        help.split("[env: ").skip(1).filter_map(|rest| rest.split(['=', ']']).next()).collect();
    assert!(variables.len() > 40, "{variables:?}");
    for variable in variables {
        for (value, cause) in
            [("1  # why", "contains a comment"), ("1\rKVSTORE_TOKEN=s3cret", "LF line endings")]
        {
            let output = config_output(variable, value);
            assert!(output.contains(cause) && !output.contains("s3cret"), "{variable}: {output}");
        }
    }
}

#[test]
fn stray_text_is_named_without_showing_the_secret() {
    for (value, cause) in [
        ("s3cret\t#old", "a comment"),
        ("s3cret KVSTORE_PORT=1", "another line or setting"),
        ("s3cret\nKVSTORE_PORT=1", "another line or setting"),
        ("s3cret\u{200b}", "invisible character"),
        ("“s3cret”", "typographic quote"),
        ("{{ .Values.s3cret }}", "placeholder"),
        ("<s3cret>", "placeholder"),
    ] {
        let output = config_output("KVSTORE_CLUSTER_SECRET", value);
        assert!(output.contains(cause) && !output.contains("s3cret"), "{value:?}: {output}");
    }
    for value in ["#a#b", "two words", "host=a user_name=b", "QUJD_A==", "a<b>", "Ada’s"] {
        assert!(!config_output("KVSTORE_DATA_DIR", value).contains("data_dir "), "{value}");
    }
}

#[test]
fn data_directory_with_a_comment_is_reported_at_startup_and_by_doctor() {
    let dir = TempDir::new().expect("a directory");
    let data = dir.path().join("data  # on the data disk");
    let mut doctor = kvstore(&["doctor", "--listen", "127.0.0.1:0"]);
    doctor.env("KVSTORE_DATA_DIR", &data);
    for output in [text(&run(doctor, b"").stdout), ServerProcess::start(&data, &[]).stop()] {
        assert!(output.contains("data_dir contains a comment"), "{output}");
    }
}

#[test]
fn url_as_a_directory_and_path_as_a_secret_are_reported() {
    for (variable, value, cause) in [
        ("KVSTORE_DATA_DIR", "s3://bucket/data", "looks like a URL"),
        ("KVSTORE_TOKEN", "/bin/sh", "the path of a file"),
        ("KVSTORE_CLUSTER_SECRET", "/bin/sh", "the path of a file"),
    ] {
        let output = config_output(variable, value);
        assert!(output.contains(cause), "{variable}: {output}");
    }
}
