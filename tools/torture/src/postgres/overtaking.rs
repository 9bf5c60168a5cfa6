//! Creates the conditions in PostgreSQL that make a change feed hard to get right. Some
//! transactions are delayed so that later ones overtake them and commit first. In addition, another
//! program keeps a transaction open.

use std::process::Stdio;

use anyhow::Context as _;
use kvstore_testkit::PostgresServer;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, Command};
use tokio::task::block_in_place;

/// Creates a trigger that pauses every 200th change. The trigger is deferred, so it runs after all
/// of a transaction's changes have been logged. The pause exceeds the interval at which nodes look
/// for new commits, so later transactions can reach the feed first.
const PAUSE_COMMITS: &str = "
    CREATE SEQUENCE torture_rows;
    CREATE FUNCTION torture_pause() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        PERFORM pg_sleep(0.03 + currval('torture_rows') % 121 / 1000.0);
        RETURN NULL;
    END $$;
    CREATE CONSTRAINT TRIGGER torture_pause AFTER INSERT ON kv_changes
    DEFERRABLE INITIALLY DEFERRED FOR EACH ROW WHEN (nextval('torture_rows') % 200 = 0)
    EXECUTE FUNCTION torture_pause()";

/// Commit A was overtaken by commit B if A logged its last change before B did, but B precedes A in
/// the feed.
const COUNT_OVERTAKEN: &str = "
    SELECT count(*) FILTER (WHERE step < highest), count(*) FROM (
        SELECT max(step) AS step, max(max(step)) OVER (ORDER BY position) AS highest
        FROM kv_commits JOIN kv_changes USING (xid) GROUP BY position
    ) AS commits";

/// Makes some of kvstore's transactions pause just before they commit.
pub(super) fn pause_commits(postgres: &PostgresServer, url: &str) -> anyhow::Result<()> {
    block_in_place(|| postgres.sql(url, PAUSE_COMMITS)).map(drop)
}

/// Returns the number of overtaken commits and the number of all commits in the feed.
pub(super) fn count_overtaken(postgres: &PostgresServer, url: &str) -> anyhow::Result<(u64, u64)> {
    let row = block_in_place(|| postgres.sql(url, COUNT_OVERTAKEN))?;
    let (overtaken, all) = row.split_once('|').context("psql did not print two counts")?;
    Ok((overtaken.parse()?, all.parse()?))
}

/// An open transaction of another program. Dropping it ends the transaction.
pub(super) struct ForeignTransaction {
    _psql: Child,
    id: u64,
}

impl ForeignTransaction {
    /// Begins the transaction and makes PostgreSQL assign it a transaction ID.
    pub(super) async fn begin(postgres: &PostgresServer, url: &str) -> anyhow::Result<Self> {
        let mut command = Command::from(postgres.tool("psql")?);
        command.args(["-X", "-q", "-A", "-t", "-v", "ON_ERROR_STOP=1", "-d", url]);
        let mut psql =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
        let input = psql.stdin.as_mut().context("psql has no standard input")?;
        input.write_all(b"BEGIN;\nSELECT pg_current_xact_id();\n").await?;
        let output = psql.stdout.as_mut().context("psql has no standard output")?;
        let mut line = String::new();
        BufReader::new(output).read_line(&mut line).await?;
        let id = line.trim().parse().context("psql did not print a transaction ID")?;
        Ok(Self { _psql: psql, id })
    }

    pub(super) fn is_open(&self, postgres: &PostgresServer, url: &str) -> anyhow::Result<bool> {
        let query = format!("SELECT pg_xact_status('{}')", self.id);
        Ok(block_in_place(|| postgres.sql(url, &query))? == "in progress")
    }
}
