//! Runs the same test against embedded storage and against PostgreSQL.

use std::{
    process::{Command, Output},
    sync::Arc,
};

use kvstore_testkit::PostgresServer;
use tempfile::TempDir;

use crate::support::running::{ServerProcess, expect_exit, free_address, kvstore, run};

/// Turns each of the named functions, which take a [`Backend`], into the tests `embedded::NAME` and
/// `postgres::NAME`.
macro_rules! test_each_backend {
    ($($name:ident),+ $(,)?) => {
        $crate::support::backend::test_each_backend!(@module embedded, Embedded, $($name),+);
        $crate::support::backend::test_each_backend!(@module postgres, Postgres, $($name),+);
    };
    (@module $module:ident, $backend:ident, $($name:ident),+) => {
        mod $module {
            $(
                #[test]
                fn $name() {
                    super::$name($crate::support::backend::Backend::$backend);
                }
            )+
        }
    };
}
pub(crate) use test_each_backend;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Backend {
    Embedded,
    Postgres,
}

impl Backend {
    /// Starts a server with empty storage. The storage must outlive the server.
    pub(crate) fn start(self, arguments: &[&str]) -> (ServerProcess, TestStorage) {
        let storage = match self {
            Self::Embedded => TestStorage::Directory(TempDir::new().expect("a directory")),
            Self::Postgres => TestStorage::Database(TestDatabase::create()),
        };
        (storage.start_at(&free_address(), arguments), storage)
    }
}

/// The directory or database in which a test's server stores its data.
pub(crate) enum TestStorage {
    Directory(TempDir),
    Database(TestDatabase),
}

impl TestStorage {
    /// Starts a server that listens on `address`, for example to replace one that has stopped.
    pub(crate) fn start_at(&self, address: &str, arguments: &[&str]) -> ServerProcess {
        let mut command = kvstore(&["serve", "--listen", address]);
        match self {
            Self::Directory(dir) => command.arg("--data-dir").arg(dir.path().join("data")),
            Self::Database(database) => command.args(database.flags()),
        };
        command.args(arguments);
        ServerProcess::start_command(command)
    }
}

/// A database in the PostgreSQL server that all tests share.
pub(crate) struct TestDatabase {
    postgres: Arc<PostgresServer>,
    /// The URL for connecting as the superuser.
    pub(crate) url: String,
}

impl TestDatabase {
    pub(crate) fn create() -> Self {
        let postgres = PostgresServer::shared().expect("PostgreSQL starts");
        Self { url: postgres.create_database().expect("a database"), postgres }
    }

    /// Returns the flags that select this database.
    pub(crate) fn flags(&self) -> [&str; 4] {
        ["--storage", "postgres", "--database-url", &self.url]
    }

    /// Returns the command that starts a node on a free port.
    pub(crate) fn serve_command(&self, arguments: &[&str]) -> Command {
        kvstore(&[&["serve", "--listen", "127.0.0.1:0"], &self.flags()[..], arguments].concat())
    }

    pub(crate) fn start_node(&self, arguments: &[&str]) -> ServerProcess {
        ServerProcess::start_command(self.serve_command(arguments))
    }

    pub(crate) fn migrate(&self, arguments: &[&str]) -> Output {
        run(kvstore(&[&["migrate"], &self.flags()[..], arguments].concat()), b"")
    }

    /// Turns the change feed `"on"` or `"off"`. Running nodes notice this a moment later.
    pub(crate) fn turn_changes(&self, state: &str) {
        let printed = expect_exit(&self.migrate(&["--changes", state]), 0);
        assert!(printed.ends_with(&format!("\nthe change feed is {state}\n")), "{printed}");
    }

    /// Runs SQL as the superuser and returns its rows.
    pub(crate) fn sql(&self, sql: &str) -> String {
        let name = self.url.rsplit('/').next().expect("a name");
        self.postgres.sql(name, sql).expect("the SQL succeeds")
    }

    /// Creates a role that has all privileges on the existing tables and sequences, but none on
    /// later ones, and returns its URL. Roles belong to the whole server, so `name` must be unique.
    pub(crate) fn create_role(&self, name: &str) -> String {
        self.sql(&format!(
            "CREATE ROLE {name} LOGIN; GRANT ALL ON ALL TABLES IN SCHEMA public TO {name}; \
             GRANT ALL ON ALL SEQUENCES IN SCHEMA public TO {name}"
        ));
        self.url.replace("postgres@", &format!("{name}@"))
    }
}
