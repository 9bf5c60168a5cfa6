//! Tests the server processes that the other tests and the tools use.

use std::path::Path;

use kvstore_testkit::LaunchConfig;

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "a test reads its own environment")]
async fn failed_startup_reports_its_log_and_inherits_no_environment() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut launch = LaunchConfig::new(Path::new("kvstore"), dir.path(), "data").expect("a port");
    launch.environment.insert("REDIS_URL", "ours".into());
    launch.wrapper = ["sh", "-c", "env; echo $0 $*; exit 3"].map(Into::into).into();
    let error = launch.start().await.expect_err("the process exits").to_string();
    let serve = format!(
        "kvstore serve --listen 127.0.0.1:{} --data-dir {}",
        launch.port(),
        launch.data_dir.display()
    );
    assert!(
        error.contains("exit status: 3")
            && error.contains("REDIS_URL=ours")
            && error.contains(&serve),
        "{error}"
    );
    assert!(std::env::var_os("HOME").is_some() && !error.contains("HOME"), "{error}");
}

#[tokio::test]
async fn banner_of_an_earlier_start_does_not_hide_a_failed_restart() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut launch = LaunchConfig::new(Path::new("kvstore"), dir.path(), "data").expect("a port");
    let banner = "API http://127.0.0.1:1/kv-store/v1/\nstop     Ctrl-C\n";
    std::fs::write(&launch.log, banner).expect("a log");
    launch.wrapper = ["sh", "-c", "echo failed"].map(Into::into).into();
    launch.start().await.expect_err("the process exits");
    assert_eq!(std::fs::read_to_string(&launch.log).expect("a log"), format!("{banner}failed\n"));
}
