//! Runs the tests of the data browser that need taps, held keys, or exact times between clicks.
//! WebDriver's element commands have none of these, so the scripts use the DevTools protocol.

use crate::support::running::{ServerProcess, expect_exit, run};

const TOKEN: &str = "s3cret";

fn run_script(name: &str) {
    let dir = tempfile::tempdir().expect("a directory");
    let flags = ["--cache-prefix", "cache:", "--cache-max-mb", "1"];
    let server = ServerProcess::start_with(dir.path(), &flags, &[("KVSTORE_TOKEN", TOKEN)]);

    let script = format!("{}/tests/it/web/real_input/{name}", env!("CARGO_MANIFEST_DIR"));
    let mut command = kvstore_testkit::program("node");
    command.args(["--test", "--test-reporter=tap"]).arg(script);
    command.env("KVSTORE_URL", &server.url).env("KVSTORE_TOKEN", TOKEN);
    command.env("PROGRAM_UNDER_TEST", env!("CARGO_BIN_EXE_kvstore"));
    expect_exit(&run(command, b""), 0);
    server.stop();
}

#[test]
fn repeated_click_tap_or_key_decides_nothing() {
    run_script("gestures.test.mjs");
}

#[test]
fn dialogs_open_at_their_top_and_return_the_caret() {
    run_script("dialogs.test.mjs");
}

#[test]
fn json_media_types_get_only_valid_json() {
    run_script("json.test.mjs");
}

#[test]
fn data_of_a_revoked_token_is_hidden() {
    run_script("login.test.mjs");
}

#[test]
fn list_and_overview_describe_the_data_correctly() {
    run_script("displays.test.mjs");
}

#[test]
fn import_is_exact_or_names_the_command() {
    run_script("import.test.mjs");
}

#[test]
fn export_is_one_snapshot_and_equals_that_of_the_command_line() {
    run_script("export.test.mjs");
}

#[test]
fn undo_is_exact_and_warns_before_the_page_is_left() {
    run_script("undo.test.mjs");
}
