//! Compares the meaning of connection strings and of libpq's variables with `psql`.

use std::{fs, process::Command};

use kvstore_testkit::{PostgresOptions, PostgresServer, TestCa};

use crate::support::running::{kvstore, run, text};

/// In the strings, `{a}` and `{b}` are the servers' ports, and `{dir}` is the socket directory of
/// the second one.
const ACCEPTED: [&str; 27] = [
    "postgres://ann@127.0.0.1:{a}/one",
    "postgresql://ann@127.0.0.1:{a}",
    "postgres://ann@127.0.0.1:{a}/one?",
    "postgres://ann@127.0.0.1:{a}/one?port={b}&",
    "postgres://ann@127.0.0.1:{a}/one?dbname=two&user=postgres",
    "postgres://ann@127.0.0.1:{a}/one?host=127.0.0.1",
    "postgres://ann@localhost:{a}/one?hostaddr=127.0.0.1",
    "postgres://ann@:{b}/one?host={dir}",
    "postgres://ann@/one?host={dir}&port={b}",
    "postgres://ann@/one?host=127.0.0.1,127.0.0.1&port={b},{a}",
    "postgres://ann@127.0.0.1:{b},127.0.0.1:{a}/one",
    "postgres:///one?port={a}&user=ann@127.0.0.1&host=127.0.0.1",
    "postgres://127.0.0.1:{a}/one?user=guarded&password=s3cret@/:",
    "postgres://guarded:s3cret%40%2F:@127.0.0.1:{a}/%6fne",
    "postgres://ann:a?b@127.0.0.1:{a}/one",
    "postgres://ann@127.0.0.1:{a}/one?p%6frt={b}",
    "postgres://ann@127.0.0.1:{a}/one?%73slmode=disable",
    "postgres://ann@127.0.0.1:{a}/one?sslmode=disable&ssl=true",
    "postgres://ann@127.0.0.1:{a}/one?gssencmode=disable&target_session_attrs=primary",
    "postgres://ann@127.0.0.1:{a}/one?ssl_min_protocol_version=TLSv1.2&keepalives_count=3",
    "host=127.0.0.1 port={a} user=ann dbname=one",
    " host = 127.0.0.1\tport='{a}'user=ann dbname=o\\ne ",
    "host=127.0.0.1 port={a} port={b} user=ann dbname=one dbname=two",
    "host=127.0.0.1 port={a} user=ann dbname=",
    "host=127.0.0.1 port={a} user=guarded dbname=one password='s3cret@/:'",
    "hostaddr=127.0.0.1 host='' port={a} user=ann dbname=one sslmode=require",
    "host={dir} port={b} user=ann dbname=one sslmode=require",
];

/// Strings that libpq refuses, or whose meaning is unsupported or unclear, with a part of the error.
const REFUSED: [(&str, &str); 27] = [
    ("postgres://ann@127.0.0.1:{b}/one?host={dir}", "host twice"),
    ("postgres://ann@:{b}/one?host=127.0.0.1&host={dir}", "host twice"),
    ("host=127.0.0.1 host={dir} port={b} user=ann", "host twice"),
    ("hostaddr=127.0.0.1 hostaddr=127.0.0.1,127.0.0.1 port={a} user=ann", "hostaddr twice"),
    ("postgres://ann@127.0.0.1:{a},/one?port={a}", "a host is missing"),
    ("postgres://ann:1/s3cret@127.0.0.1:{a}/one", "%2F"),
    ("postgres://ann:x@s3cret@127.0.0.1:{a}/one", "%40"),
    ("postgres://127.0.0.1:{a}?password=s3cret@127.0.0.1:{a}", "%40"),
    ("postgres://ann:s3cret%@127.0.0.1:{a}/one", "%25"),
    ("postgres://ann:s3cret%00@127.0.0.1:{a}/one", "%25"),
    ("postgres://ann@127.0.0.1:{a}/one?password=s3cret=", "%3D"),
    ("postgres://ann@127.0.0.1:{a}/one?password=x&s3cret", "%26"),
    ("postgres://ann@127.0.0.1:{a}/one?password=x&s3cret=y", "unknown parameter"),
    ("postgres://ann@127.0.0.1:{a}/one&password=s3cret", "dbname contains a password"),
    ("postgres+asyncpg://ann:s3cret@127.0.0.1:{a}/one?a=b", "must start with postgres://"),
    ("postgres://ann@127.0.0.1:{a}/one?gssencmode=require", "gssencmode"),
    ("postgres://ann@127.0.0.1:{a}/one?gssencmode=sometimes", "gssencmode"),
    ("postgres://ann@127.0.0.1:{a}/one?target_session_attrs=standby", "target_session_attrs"),
    ("postgres://ann@127.0.0.1:{a}/one?sslsni=0", "sslsni"),
    ("postgres://ann@127.0.0.1:{a}/one?sslcrl=list.pem", "does not support sslcrl"),
    ("postgres://ann@127.0.0.1:{a}/one?sslnegotiation=direct&sslmode=allow", "sslnegotiation"),
    ("host=127.0.0.1 port={a} user=ann ssl=true", "unknown parameter"),
    ("host=127.0.0.1 port={a} user=ann =x dbname=one", "unknown parameter"),
    ("host=127.0.0.1 port={a} user= password=s3cret", "user contains a password"),
    ("host=127.0.0.1 port={a} user=ann sslmode= password=s3cret", "sslmode is invalid"),
    ("host=127.0.0.1 user=ann port= password=s3cret", "port has an invalid value"),
    ("host=127.0.0.1 port={a} user=ann password='s3cret", "closing quote"),
];

/// Two servers that log their connections. Only the first one has TLS.
struct Servers {
    both: [PostgresServer; 2],
    authority: TestCa,
}

impl Servers {
    fn start() -> Self {
        let authority = TestCa::new().expect("a CA");
        let certificate = authority.issue(&["localhost"]).expect("a certificate");
        let both = [Some(certificate), None].map(|certificate| {
            let options = PostgresOptions::with_settings(&[("log_connections", "on")]);
            let server = PostgresServer::start(PostgresOptions { certificate, ..options })
                .expect("PostgreSQL starts");
            let roles = "CREATE ROLE ann SUPERUSER LOGIN; CREATE ROLE \"ann@127.0.0.1\" SUPERUSER \
                LOGIN; CREATE ROLE guarded SUPERUSER LOGIN PASSWORD 's3cret@/:'";
            for sql in [roles, "CREATE DATABASE one", "CREATE DATABASE two", "CREATE DATABASE ann"]
            {
                server.sql("postgres", sql).expect(sql);
            }
            server
        });
        Self { both, authority }
    }

    fn fill(&self, template: &str) -> String {
        let [first, second] = &self.both;
        template
            .replace("{a}", &first.port().to_string())
            .replace("{b}", &second.port().to_string())
            .replace("{dir}", &second.socket_dir().display().to_string())
            .replace("{ca}", &self.authority.file().display().to_string())
    }

    /// Runs a command, and returns the server, role, database and encryption of its first session.
    fn session_of(&self, command: Command) -> Result<String, String> {
        let read_log = |server: &PostgresServer| fs::read_to_string(server.log()).expect("a log");
        let before = self.both.each_ref().map(read_log);

        let output = run(command, b"");
        if !output.status.success() {
            return Err(text(&output.stderr));
        }

        let sessions = self.both.iter().zip(before).filter_map(|(server, before)| {
            let log = read_log(server).split_off(before.len());
            let line = log.lines().find_map(|line| line.split_once("connection authorized: "))?.1;
            let login = Vec::from_iter(line.split(' ').take(2)).join(" ");
            Some(format!("{} {login} {}", server.port(), line.contains("SSL enabled")))
        });
        Ok(sessions.collect())
    }

    fn psql(&self, string: &str, variables: &str) -> Result<String, String> {
        let mut command = self.both[0].tool("psql").expect("psql");
        command.args(["-X", "-w", "-c", "", "-d", &self.fill(string)]);
        self.session_of(self.with_variables(command, variables))
    }

    fn migrate(&self, string: &str, variables: &str) -> Result<String, String> {
        let mut command = kvstore(&["migrate", "--storage", "postgres"]);
        if !string.is_empty() {
            command.env("KVSTORE_DATABASE_URL", self.fill(string));
        }
        self.session_of(self.with_variables(command, variables))
    }

    fn with_variables(&self, mut command: Command, variables: &str) -> Command {
        command.envs(self.fill(variables).split(' ').filter_map(|pair| pair.split_once('=')));
        command
    }
}

#[test]
fn string_means_what_it_means_to_psql_or_is_refused() {
    let servers = Servers::start();
    let mut failures = Vec::new();

    for string in ACCEPTED {
        let expected = servers.psql(string, "").expect(string);
        assert!(expected.contains("user="), "{string}");
        let found = servers.migrate(string, "");
        if found.as_ref() != Ok(&expected) {
            failures.push(format!("{string}: {found:?} instead of {expected}"));
        }
    }

    for (string, reason) in REFUSED {
        let found = servers.migrate(string, "");
        if !found.as_ref().is_err_and(|error| error.contains(reason) && !error.contains("s3cret")) {
            failures.push(format!("{string}: {found:?}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn variables_add_protection_and_change_nothing_else() {
    const TLS: &str = "postgres://ann@localhost:{a}/one?hostaddr=127.0.0.1";
    const PLAIN: &str = "postgres://ann@127.0.0.1:{b}/one";
    let servers = Servers::start();

    for (string, variables) in [
        (TLS, "PGSSLMODE=verify-full PGSSLROOTCERT={ca}"),
        (&format!("{TLS}&sslmode=verify-full"), "PGSSLROOTCERT={ca}"),
        (
            &format!("{PLAIN}?sslmode=disable&gssencmode=disable"),
            "PGSSLMODE=require PGGSSENCMODE=require",
        ),
        (PLAIN, "PGSSLMODE=prefer PGSSLROOTCERT={ca} PGSSLMINPROTOCOLVERSION=TLSv1.2"),
    ] {
        let expected = servers.psql(string, variables).expect(variables);
        assert_eq!(servers.migrate(string, variables), Ok(expected), "{variables}");
    }

    for (string, variables, reason) in [
        (PLAIN, "PGSSLMODE=verify-full", "does not support TLS"),
        (PLAIN, "PGSSLMODE=require", "does not support TLS"),
        (PLAIN, "PGREQUIRESSL=1", "does not support TLS"),
        ("", "POSTGRES_HOST=127.0.0.1 POSTGRES_PORT={b} PGSSLMODE=require", "does not support TLS"),
        (PLAIN, "PGSSLMODE=verify_full", "PGSSLMODE"),
        (TLS, "PGSSLMODE=verify-full", "not signed by a trusted CA"),
        ("postgres://ann@127.0.0.1:{a}/one?sslrootcert={ca}", "PGSSLMODE=require", "host name"),
        (TLS, "PGCHANNELBINDING=require", "channel binding"),
        (TLS, "PGGSSENCMODE=require", "PGGSSENCMODE"),
        (TLS, "PGREQUIREAUTH=scram-sha-256", "PGREQUIREAUTH"),
        (TLS, "PGREQUIREPEER=postgres", "PGREQUIREPEER"),
        (TLS, "PGSSLCERTMODE=require", "PGSSLCERTMODE"),
        (TLS, "PGSSLCRL=list.pem", "PGSSLCRL"),
        (TLS, "PGSSLCRLDIR=lists", "PGSSLCRLDIR"),
        (TLS, "PGSSLMINPROTOCOLVERSION=TLSv1.3", "PGSSLMINPROTOCOLVERSION"),
    ] {
        let error = servers.migrate(string, variables).expect_err(variables);
        assert!(error.contains(reason), "{variables}: {error}");
    }

    let string = "host=127.0.0.1 port={a} user=ann";
    let expected = servers.migrate(string, "").expect("a session");
    for variables in [
        "PGSSLMODE=disable PGCHANNELBINDING=disable PGGSSENCMODE=disable PGSSLCRL=",
        "PGHOST={dir} PGPORT={b} PGDATABASE=two PGSERVICE=other PGOPTIONS=--invalid",
    ] {
        assert_eq!(servers.migrate(string, variables).as_ref(), Ok(&expected), "{variables}");
    }
}
