//! Tests paths and values that contain shell syntax which no shell has expanded.

use std::{
    fs,
    path::PathBuf,
    process::{Command, Output},
};

use tempfile::TempDir;

use crate::{
    backup::create::file_names,
    support::running::{ServerProcess, expect_exit, kvstore, run, text},
};

/// A user's home directory and a separate working directory.
struct UserDirs {
    home: PathBuf,
    work: PathBuf,
    _root: TempDir,
}

impl UserDirs {
    fn new() -> Self {
        let root = TempDir::new().expect("a directory");
        let (home, work) = (root.path().join("home"), root.path().join("work"));
        fs::create_dir(&home).and_then(|()| fs::create_dir(&work)).expect("directories");
        Self { home, work, _root: root }
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = kvstore(arguments);
        command.current_dir(&self.work).env("HOME", &self.home);
        command
    }

    fn run(&self, arguments: &[&str], environment: &[(&str, &str)]) -> Output {
        let mut command = self.command(arguments);
        command.env("KVSTORE_URL", "http://127.0.0.1:0").envs(environment.iter().copied());
        run(command, b"")
    }

    fn serve(&self, arguments: &[&str]) -> ServerProcess {
        let mut command = self.command(&["serve", "--listen", ":0"]);
        command.args(arguments);
        ServerProcess::start_command(command)
    }
}

#[track_caller]
fn assert_rejected(output: &Output, cause: &str) {
    expect_exit(output, 2);
    let stderr = text(&output.stderr);
    assert_eq!(stderr.matches(cause).count(), 1, "{cause:?} must occur once in {stderr}");
}

#[test]
fn tilde_means_the_home_directory_in_settings_and_commands() {
    let dirs = UserDirs::new();
    fs::write(dirs.home.join("kv.toml"), "data_dir = \"~/kvdata\"\n").expect("a file");
    let server = dirs.serve(&["--config", "~/kv.toml"]);
    let url = [("KVSTORE_URL", &*server.url)];
    for arguments in [
        &["put", "k", "--file", "~/kv.toml"][..],
        &["get", "k", "--file", "~/value"],
        &["backup", "~/backup"],
        &["restore", "~/backup", "--data-dir=~/restored"],
    ] {
        expect_exit(&dirs.run(arguments, &url), 0);
    }
    for name in ["kvdata", "value", "backup", "restored"] {
        assert!(dirs.home.join(name).exists(), "{name} is not in the home directory");
    }
    let archive = format!("{}/archive", dirs.home.display());
    let environment = [("KVSTORE_ARCHIVE", "~/archive")];
    assert!(expect_exit(&dirs.run(&["config"], &environment), 0).contains(&archive));
    assert!(text(&dirs.run(&["archive", "status"], &environment).stderr).contains(&archive));
    assert_rejected(
        &dirs.run(&["config", "--data-dir", "~/a"], &[("HOME", "")]),
        "HOME is not set",
    );
    assert_eq!(file_names(&dirs.work), Vec::<String>::new());
}

#[test]
fn other_shell_syntax_in_a_path_is_rejected_with_the_cause() {
    let dirs = UserDirs::new();
    for (path, cause) in [
        ("~ada/data", "unexpanded ~USER"),
        ("$HOME/data", "unexpanded shell variable"),
        ("~/${APP}", "unexpanded shell variable"),
        ("%APPDATA%/data", "unexpanded Windows variable"),
        ("$(pwd)/data", "unexpanded $(...)"),
        ("\"data\"", "enclosed in quotes"),
        ("data\r", "ends with whitespace"),
    ] {
        let setting = format!("backup_dir = {path:?}");
        fs::write(dirs.home.join("kv.toml"), setting).expect("a file");
        assert_rejected(&dirs.run(&["config", "--config", "~/kv.toml"], &[]), cause);
        assert_rejected(&dirs.run(&["config", "--archive", path], &[]), cause);
        assert_rejected(&dirs.run(&["cluster", "init"], &[("KVSTORE_DATA_DIR", path)]), cause);
        assert_rejected(&dirs.run(&["man", path], &[]), cause);
    }
    assert_eq!(file_names(&dirs.work), Vec::<String>::new());
}

/// Earlier versions created directories with literal names such as `~/kvdata`. The server must keep
/// using such a directory instead of starting with an empty store.
#[test]
fn existing_store_with_a_literal_name_is_served_with_a_warning() {
    let dirs = UserDirs::new();
    let server = dirs.serve(&["--data-dir", "first"]);
    expect_exit(&server.client(&["put", "k", "v"], b""), 0);
    server.stop();
    fs::create_dir(dirs.home.join("kvdata")).expect("a directory");
    let mut location = dirs.work.join("first");
    for setting in ["$HOME/kvdata", "~/kvdata"] {
        let literal = dirs.work.join(setting);
        fs::create_dir_all(&literal).and_then(|()| fs::rename(&location, &literal)).expect("moved");
        location = literal;
        let server = dirs.serve(&["--data-dir", setting]);
        assert_eq!(expect_exit(&server.client(&["get", "k"], b""), 0), "v");
        assert!(server.stop().contains("a directory with that literal name exists"));
    }
    fs::rename(&location, dirs.home.join("kvdata")).expect("moved");
    fs::create_dir(&location).expect("an empty directory remains");
    let server = dirs.serve(&["--data-dir", "~/kvdata"]);
    assert_eq!(expect_exit(&server.client(&["get", "k"], b""), 0), "v");
    let url = [("KVSTORE_URL", &*server.url)];
    expect_exit(&dirs.run(&["get", "k", "--file", "$HOME/Outer$Inner.class"], &url), 0);
}

#[test]
fn client_finds_the_server_although_its_literal_paths_do_not_exist_here() {
    let dirs = UserDirs::new();
    let settings = "port = 1234\ndata_dir = \"$HOME/data\"";
    fs::write(dirs.home.join("kv.toml"), settings).expect("a file");
    let mut help = dirs.command(&["get", "--help"]);
    help.env("KVSTORE_CONFIG", "~/kv.toml").env("KVSTORE_ARCHIVE", "$HOME/archive");
    assert!(expect_exit(&run(help, b""), 0).contains("http://127.0.0.1:1234"));
}

#[test]
fn value_that_cannot_be_valid_is_rejected_with_the_cause() {
    let dirs = UserDirs::new();
    for (command, name, value, cause) in [
        ("config", "KVSTORE_PORT", "${PORT}", "unexpanded shell variable"),
        ("config", "KVSTORE_LISTEN", "\"127.0.0.1:0\"", "enclosed in quotes"),
        ("config", "KVSTORE_STORAGE", "embedded\r", "LF line endings"),
        ("config", "KVSTORE_NODE_URL", "http://$(POD_NAME):8000", "node_url contains"),
        ("config", "REPLICA_NODES", "\"a,b,c\"", "replica_nodes is enclosed in quotes"),
        ("config", "KVSTORE_DATABASE_URL", "'postgres://h'", "database_url is enclosed"),
        ("list", "KVSTORE_URL", "\"http://127.0.0.1:0\"", "enclosed in quotes"),
    ] {
        assert_rejected(&dirs.run(&[command], &[(name, value)]), cause);
    }
    fs::write(dirs.work.join("kv.toml"), "memory_mb = \"$MEMORY\"").expect("a file");
    assert_rejected(&dirs.run(&["config", "--config", "kv.toml"], &[]), "unexpanded shell");
    let url = "postgres://127.0.0.1:1/d?sslmode=verify-full&sslrootcert=~/root.crt";
    let arguments = ["migrate", "--storage", "postgres", "--database-url", url];
    assert_rejected(&dirs.run(&arguments, &[]), "starts with an unexpanded ~");
}

#[test]
fn secrets_are_never_changed_or_shown() {
    let dirs = UserDirs::new();
    for (token, is_suspicious) in [("~pa$HOME${a}%CD%'", false), ("${THE_TOKEN}", true)] {
        let server = dirs.serve(&["--token", token]);
        let output = server.client(&["put", "k", "v", "--token", token], b"");
        expect_exit(&output, 0);
        for log in [text(&output.stderr), server.stop()] {
            assert_eq!(log.contains("is used as it is"), is_suspicious, "{log}");
            assert!(!log.contains(token), "{log}");
        }
    }
    let environment = [
        ("KVSTORE_ARCHIVE", "s3://bucket/$(STAGE)"),
        ("AWS_SECRET_ACCESS_KEY", "\"s3cret\""),
        ("KVSTORE_CLUSTER_SECRET", "s3cret\n"),
    ];
    let output = dirs.run(&["config"], &environment);
    assert!(expect_exit(&output, 0).contains("s3://bucket/$(STAGE)"));
    let stderr = text(&output.stderr);
    for name in ["archive", "AWS_SECRET_ACCESS_KEY", "cluster_secret"] {
        assert!(stderr.contains(&format!("warning: {name} ")), "{stderr}");
    }
    assert!(!stderr.contains("s3cret"), "{stderr}");
    for location in ["s3://id:s3cret$PART@bucket/x", "\"s3://id:s3cret@bucket/x\""] {
        let output = dirs.run(&["config"], &[("KVSTORE_ARCHIVE", location)]);
        assert!(!expect_exit(&output, 2).contains("s3cret"));
        assert!(!text(&output.stderr).contains("s3cret"), "{}", text(&output.stderr));
    }
}
