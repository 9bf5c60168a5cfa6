//! Tests `kvstore config`, which shows each setting with its value and source.

use serde_json::Value;
use tempfile::TempDir;

use crate::support::running::{expect_exit, kvstore, run, text};

fn config(arguments: &[&str], environment: &[(&str, &str)]) -> std::process::Output {
    let mut command = kvstore(&["config"]);
    command.args(arguments).envs(environment.iter().copied());
    run(command, b"")
}

fn line<'a>(listing: &'a str, name: &str) -> &'a str {
    listing
        .lines()
        .find_map(|line| line.strip_prefix(&format!("{name}\t")))
        .expect("a line for the setting")
}

#[test]
fn each_value_is_shown_with_its_effective_source() {
    let dir = TempDir::new().expect("a directory");
    let path = dir.path().join("kvstore.toml");
    std::fs::write(
        &path,
        "memory_mb = 100\nmax_connections = 7\nallowed_hosts = [\"a\", \"b\"]\nlisten = \
         \"127.0.0.1:1\"\ninsecure_no_auth = true\n",
    )
    .expect("a file");
    let file = path.to_str().expect("UTF-8");
    let environment =
        [("KVSTORE_MEMORY_MB", "200"), ("KVSTORE_LISTEN", "127.0.0.1:2"), ("KVSTORE_CONFIG", file)];
    let listing = expect_exit(&config(&["--memory-mb", "300"], &environment), 0);
    assert_eq!(line(&listing, "memory_mb"), "300\tflag --memory-mb");
    assert_eq!(line(&listing, "listen"), "127.0.0.1:2\tenvironment KVSTORE_LISTEN");
    assert_eq!(line(&listing, "max_connections"), format!("7\tfile {file}"));
    assert_eq!(line(&listing, "allowed_hosts"), format!("a,b\tfile {file}"));
    assert_eq!(line(&listing, "insecure_no_auth"), format!("true\tfile {file}"));
    assert_eq!(line(&listing, "config"), format!("{file}\tenvironment KVSTORE_CONFIG"));
    assert_eq!(line(&listing, "drain_ms"), "10000\tdefault");
    assert_eq!(line(&listing, "node_url"), "-\tdefault");
}

#[test]
fn every_setting_of_serve_is_shown_once() {
    let listing = expect_exit(&config(&[], &[]), 0);
    let mut shown: Vec<_> = listing
        .lines()
        .map(|line| line.split('\t').next().expect("a name").replace('_', "-"))
        .collect();
    let help = expect_exit(&run(kvstore(&["serve", "--help"]), b""), 0);
    let mut flags: Vec<_> = help
        .lines()
        .filter_map(|line| {
            line.trim()
                .strip_prefix("--")
                .map(|flag| flag.split_whitespace().next().expect("a name").to_owned())
        })
        .collect();
    shown.sort();
    flags.sort();
    assert_eq!(shown, flags);
}

#[test]
fn secrets_are_hidden_in_every_output_format() {
    for format in ["plain", "json", "table"] {
        let output = config(&["-o", format], &[("KVSTORE_TOKEN", "secret-token")]);
        let listing = expect_exit(&output, 0);
        assert!(listing.contains("(hidden)") && listing.contains("KVSTORE_TOKEN"), "{listing}");
        assert!(
            !listing.contains("secret-token") && !text(&output.stderr).contains("secret-token"),
            "{listing}"
        );
    }
    assert_eq!(
        line(&expect_exit(&config(&[], &[]), 0), "token"),
        "-\tdefault",
        "an unset secret must be distinguishable from a hidden one"
    );
}

#[test]
fn json_output_includes_source_kind_and_source_name() {
    let listing = expect_exit(&config(&["-o", "json"], &[("KVSTORE_LOG", "debug")]), 0);
    let document: Value = serde_json::from_str(&listing).expect("JSON");
    let settings = document["settings"].as_array().expect("a list");
    let find_setting = |name: &str| {
        settings.iter().find(|setting| setting["name"] == name).expect("a setting").clone()
    };
    assert_eq!(
        find_setting("log"),
        serde_json::json!({"name": "log", "value": "debug", "origin": "environment", "origin_name": "KVSTORE_LOG"})
    );
    assert_eq!(
        find_setting("token"),
        serde_json::json!({"name": "token", "value": null, "origin": "default", "origin_name": null})
    );
}

#[test]
fn settings_that_serve_rejects_or_ignores_are_reported() {
    let output = config(&[], &[("KVSTORE_NO_SETTING", "100")]);
    expect_exit(&output, 0);
    assert!(
        text(&output.stderr).contains("ignoring the unknown variable KVSTORE_NO_SETTING"),
        "{}",
        text(&output.stderr)
    );
    for (arguments, environment, advice) in [
        (&["--memory-mb", "1"][..], &[][..], "at least 64"),
        (&["--listen", "0.0.0.0:8000"], &[], "KVSTORE_TOKEN"),
        (&["--config", "/nowhere.toml"], &[], "/nowhere.toml"),
        (&[], &[("POSTGRES_HOST", "db")], "POSTGRES_HOST is set"),
    ] {
        let output = config(arguments, environment);
        expect_exit(&output, 2);
        assert!(
            text(&output.stderr).contains(advice),
            "{arguments:?} {environment:?}: {}",
            text(&output.stderr)
        );
    }
}

/// The help for `--output` must describe how `config` prints settings. It must not reuse the text
/// of `list` and `import`, which is about entries.
#[test]
fn help_describes_the_output_formats_for_settings() {
    let help = expect_exit(&run(kvstore(&["config", "--help"]), b""), 0);
    assert!(
        help.contains("One JSON document")
            && !help.contains("import")
            && !help.contains("per entry"),
        "{help}"
    );
}
