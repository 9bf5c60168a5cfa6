//! Tests that `~` is expanded, and that secrets and directories that are clearly mistakes are refused.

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

    /// Runs `kvstore config` with a setting as a flag, as a variable and in the settings file.
    fn config_from_each_source(&self, name: &str, value: &str) -> [Output; 3] {
        let flag = format!("--{}={value}", name.replace('_', "-"));
        let variable = format!("KVSTORE_{}", name.to_uppercase());
        let setting = format!("{name} = {}", serde_json::Value::from(value));
        fs::write(self.home.join("kv.toml"), setting).expect("a file");
        [
            self.run(&["config", &flag], &[]),
            self.run(&["config"], &[(&variable, value)]),
            self.run(&["config", "--config", "~/kv.toml"], &[]),
        ]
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
    assert!(
        !(stderr.clone() + &text(&output.stdout)).to_lowercase().contains("s3cret"),
        "{stderr}"
    );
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
fn mistaken_secret_is_refused_from_every_source() {
    let dirs = UserDirs::new();
    let file = dirs.home.join("s3cret");
    fs::write(&file, "x").expect("a file");

    for (cause, secrets) in [
        ("is a placeholder", &["${S3CRET}", "${S3CRET:-a}", "$S3CRET", "$s3cret", "$X"][..]),
        ("is a placeholder", &["$(cat s3cret)", "`s3cret`", "%KV_S3CRET%", "%X%", "$env:s3cret"]),
        ("is a placeholder", &["{{s3cret}}", "${{ secrets.s3cret }}", "<s3cret>", "undefined"]),
        ("is a placeholder", &["$Token", "$rootToken", "$KvstoreToken2"]),
        ("is enclosed in quotes", &["\"s3cret\"", "'s3cret'", "\"\"", "“s3cret”"]),
        ("ends with whitespace", &[" s3cret", "s3cret\t", "s3cret\u{a0}", " "]),
        ("is the path of a file", &[file.to_str().expect("UTF-8"), "../home/s3cret", "~/s3cret"]),
    ] {
        for secret in secrets {
            for name in ["token", "cluster_secret", "cluster_secret_also"] {
                for output in dirs.config_from_each_source(name, secret) {
                    assert_rejected(&output, cause);
                }
            }

            fs::write(dirs.work.join("token"), format!("{secret}\n")).expect("a file");
            assert_rejected(&dirs.run(&["config", "--token-file", "token"], &[]), cause);
            assert_rejected(&dirs.run(&["list", "--token", secret], &[]), cause);
            assert_rejected(&dirs.run(&["list"], &[("KVSTORE_TOKEN", secret)]), cause);
        }
    }

    for secret in ["s3cret\n", "s3cret\r"] {
        for output in dirs.config_from_each_source("cluster_secret", secret) {
            assert_rejected(&output, "ends with whitespace");
        }
    }
    let serve = ["serve", "--listen", ":0", "--token", "${S3CRET}"];
    assert_rejected(&dirs.run(&serve, &[]), "is a placeholder");
    assert_eq!(file_names(&dirs.work), ["token"]);
}

#[test]
fn real_secret_is_used_unchanged() {
    let dirs = UserDirs::new();
    fs::write(dirs.work.join("name"), "x").expect("a file");
    let random = ["/9j/4AAQ+kZ/Rg==", "pa$$WORD", "$2b$12$ABC", "$aB3xK9", "a${b}", "a%BC%", "'a"];
    for secret in random.into_iter().chain(["name", "/", "<a>b", "nullable"]) {
        for name in ["token", "cluster_secret"] {
            for output in dirs.config_from_each_source(name, secret) {
                expect_exit(&output, 0);
                assert!(!text(&output.stderr).contains(name), "{}", text(&output.stderr));
            }
        }
    }

    let token = "~pa$HOME${a}%CD%'";
    fs::write(dirs.work.join("token"), format!("{token}\r\n")).expect("a file");
    let server = dirs.serve(&["--token-file", "token"]);
    expect_exit(&server.client(&["put", "k", "v", "--token", token], b""), 0);
    assert!(!server.stop().contains(token));
}

#[test]
fn password_of_another_system_is_used_literally() {
    let dirs = UserDirs::new();
    for password in ["${S3CRET}", "\"s3cret\"", " s3cret A_B=c", "/bin/sh"] {
        for environment in [
            [("KVSTORE_STORAGE", "postgres"), ("POSTGRES_PASSWORD", password)],
            [("KVSTORE_ARCHIVE", "s3://bucket/kv"), ("AWS_SECRET_ACCESS_KEY", password)],
        ] {
            let output = dirs.run(&["config"], &environment);
            let printed = expect_exit(&output, 0) + &text(&output.stderr);
            assert!(!printed.contains(password) && !printed.contains("mistake"), "{printed}");
        }
    }

    let urls = [
        ("KVSTORE_STORAGE", "postgres"),
        ("KVSTORE_DATABASE_URL", "postgres://user:$S3CRET@127.0.0.1:1/kv"),
        ("REDIS_URL", "redis://:$S3CRET@127.0.0.1:1"),
    ];
    assert!(!expect_exit(&dirs.run(&["config"], &urls), 0).contains("S3CRET"));
}

#[test]
fn mistaken_directory_is_refused_from_every_source() {
    let dirs = UserDirs::new();
    for (cause, paths) in [
        ("contains a placeholder", &["$HOME/data", "~/${APP}", "/srv/$app", "data-$ENV"][..]),
        ("contains a placeholder", &["$dataDir2", "$dataDir/kv"]),
        ("contains a placeholder", &["%APPDATA%/data", "$(pwd)/data", "{{ dir }}", "<dir>"]),
        ("starts with ~USER", &["~ada/data"]),
        ("is enclosed in quotes", &["\"data\""]),
        ("ends with whitespace", &["data\r"]),
        ("contains a comment", &["data  # on the data disk"]),
        ("is a URL", &["s3://bucket/kv", "postgres://user:s3cret@host/kv"]),
    ] {
        for path in paths {
            // An archive may be a URL.
            let archive = (cause != "is a URL").then_some("archive");
            for name in ["data_dir", "backup_dir"].into_iter().chain(archive) {
                for output in dirs.config_from_each_source(name, path) {
                    assert_rejected(&output, cause);
                }
            }

            for command in ["man", "backup", "restore b --data-dir", "check b --restore --temp-dir"]
            {
                let arguments: Vec<_> = command.split(' ').chain([*path]).collect();
                assert_rejected(&dirs.run(&arguments, &[]), cause);
            }
            assert_rejected(&dirs.run(&["cluster", "init"], &[("KVSTORE_DATA_DIR", path)]), cause);
        }
    }
    assert_eq!(file_names(&dirs.work), Vec::<String>::new());

    for path in
        ["./~/data", "a~", "/mnt/c$/a", "Outer$Inner", "caf%C3%A9t%C3%A9", "50%-60%", "it's"]
    {
        expect_exit(&dirs.run(&["config", "--data-dir", path], &[]), 0);
    }
}

#[test]
fn directory_with_a_mistaken_name_is_used_only_if_it_holds_a_store() {
    let dirs = UserDirs::new();
    let server = dirs.serve(&["--data-dir", "first"]);
    expect_exit(&server.client(&["put", "k", "v"], b""), 0);
    fs::create_dir(dirs.work.join("$BACKUPS")).expect("a directory");
    let config = ["config", "--backup-dir", "$BACKUPS"];
    assert_rejected(&dirs.run(&config, &[]), "contains a placeholder");

    expect_exit(&dirs.run(&["backup", "copy"], &[("KVSTORE_URL", &server.url)]), 0);
    fs::rename(dirs.work.join("copy"), dirs.work.join("$BACKUPS/copy")).expect("moved");
    expect_exit(&dirs.run(&config, &[]), 0);
    server.stop();

    let mut location = dirs.work.join("first");
    for setting in ["$HOME/kvdata", "s3://bucket/kv", "~/kvdata"] {
        let literal = dirs.work.join(setting);
        fs::create_dir_all(&literal).and_then(|()| fs::rename(&location, &literal)).expect("moved");
        location = literal;
        let server = dirs.serve(&["--data-dir", setting]);
        assert_eq!(expect_exit(&server.client(&["get", "k"], b""), 0), "v");
        server.stop();
    }

    fs::rename(&location, dirs.home.join("kvdata")).expect("moved");
    fs::create_dir(&location).expect("an empty directory remains");
    let server = dirs.serve(&["--data-dir", "~/kvdata"]);
    assert_eq!(expect_exit(&server.client(&["get", "k"], b""), 0), "v");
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
fn invalid_value_is_refused_without_showing_a_secret() {
    let dirs = UserDirs::new();
    for (command, name, value, cause) in [
        ("config", "KVSTORE_PORT", "${PORT}", "'${PORT}'"),
        ("config", "KVSTORE_STORAGE", "embedded\r", "invalid value"),
        ("config", "KVSTORE_NODE_URL", "http://$(POD_NAME):8000", "node_url contains"),
        ("config", "REPLICA_NODES", "\"a,b,c\"", "replica_nodes is enclosed in quotes"),
        ("config", "KVSTORE_DATABASE_URL", "'postgres://a:s3cret@h'", "database_url is enclosed"),
        ("list", "KVSTORE_URL", "\"http://a:s3cret@127.0.0.1:0\"", "enclosed in quotes"),
        ("list", "KVSTORE_URL", "http://a:s3cret@127.0.0.1:0", "a user name or password"),
        ("list", "KVSTORE_URL", "redis://:s3cret@127.0.0.1:0", "has the scheme"),
        ("list", "KVSTORE_URL", "a:s3cret@127.0.0.1:0", "has no scheme"),
        ("config", "REPLICA_NODES", "http://a:s3cret@h:x,b,c", "invalid port"),
        ("config", "KVSTORE_TOKEN_FILE", "s3cret", "cannot read the token"),
        ("config", "POSTGRES_HOST", "${HOST}", "postgres_host contains"),
        ("config", "KVSTORE_ARCHIVE", "s3://id:s3cret$PART@bucket/x", "must be just s3://"),
        ("config", "KVSTORE_ARCHIVE", "\"s3://id:s3cret@bucket/x\"", "credentials"),
    ] {
        assert_rejected(&dirs.run(&[command], &[(name, value)]), cause);
    }

    let shown = expect_exit(&dirs.run(&["config", "--node-url", "ftp://a:s3cret@h"], &[]), 0);
    assert!(!shown.contains("s3cret"), "{shown}");

    for line in ["token = s3cret", "token = \"s3cret", "token: \"s3cret\"", "token = “s3cret”"]
    {
        fs::write(dirs.work.join("kv.toml"), format!("port = 1\n{line}\n")).expect("a file");
        assert_rejected(&dirs.run(&["config", "--config", "kv.toml"], &[]), "line 2, column ");
    }
}

#[test]
fn variable_that_runs_on_into_another_one_is_refused() {
    let dirs = UserDirs::new();
    let help = expect_exit(&dirs.run(&["serve", "--help"], &[]), 0);
    let variables: Vec<_> =
        help.split("[env: ").skip(1).filter_map(|rest| rest.split(['=', ']']).next()).collect();
    assert!(variables.len() > 40, "{variables:?}");

    for variable in variables.into_iter().filter(|name| *name != "POSTGRES_PASSWORD") {
        for value in ["1\rKVSTORE_TOKEN=s3cret", "1 KVSTORE_TOKEN=s3cret"] {
            assert_rejected(&dirs.run(&["config"], &[(variable, value)]), "LF line endings");
        }
    }
}
