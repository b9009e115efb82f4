//! A job for tests that reads and writes PostgreSQL. It follows a changing table, upserts the totals of
//! [`updating`], and appends the matches of a pattern.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use proffer_test_postgres::Postgres;

use super::{AUCTIONS, SETTLE_DEADLINE, bid, updating};
use crate::Cluster;

/// The environment variable of the workers that has the password, and its value in a job's specification.
pub(super) const PASSWORD_VARIABLE: (&str, &str) = ("PGPASSWORD", "{{secret.all/postgres}}");
const PASSWORD: &str = "it's-a-pa55word";
/// The part of the password that no escaping changes.
const PASSWORD_MARKER: &str = "pa55word";

/// A server that requires TLS and a password.
pub(super) struct Database {
    pub(super) server: Postgres,
    /// The connector options, except `table`.
    options: String,
}

impl Database {
    /// Starts the server, and stores its password as a secret.
    pub(super) async fn start(cluster: &mut Cluster) -> anyhow::Result<Database> {
        let server = Postgres::builder().tls().password(PASSWORD).start();
        let server = server.context("PostgreSQL is not installed")?;
        let mut pairs: BTreeMap<_, _> = server.option_pairs().into_iter().collect();
        let password = File::open(pairs.remove("password_file").context("it has a password")?)?;
        let mut put = cluster.administrator()?.command(&["secret", "put", "all/postgres"]);
        ensure!(put.stdin(password).output().await?.status.success());
        // The server's directory is in /tmp, which containers do not see.
        let ca = cluster.local().directory().join("postgres.crt");
        fs::write(&ca, fs::read(&pairs["tls.ca"])?)?;
        pairs.insert("tls.ca", ca.display().to_string());
        pairs.insert("password_env", PASSWORD_VARIABLE.0.to_owned());
        let pairs: Vec<_> = pairs
            .iter()
            .map(|(key, value)| format!("'{key}' = '{value}'"))
            .collect();
        let options = pairs.join(", ");
        Ok(Database { server, options })
    }

    /// Creates empty tables for a job, and returns its SQL. `source` has the connector options of the bids.
    pub(super) fn prepare(&self, source: &str) -> String {
        self.server.run(
            "DROP PUBLICATION IF EXISTS lots; DROP TABLE IF EXISTS lots, totals, rises;
             CREATE TABLE lots (auction bigint PRIMARY KEY, category bigint);
             CREATE TABLE totals (category bigint PRIMARY KEY, auctions bigint, bids bigint, most bigint);
             CREATE TABLE rises (auction bigint, low bigint, high bigint)",
        );
        let table = |name: &str| format!("{}, table = '{name}'", self.options);
        let (lots, totals, rises) = (table("lots"), table("totals"), table("rises"));
        let query = updating::QUERY;
        format!(
            "CREATE SOURCE bid (auction BIGINT, price BIGINT, ts TIMESTAMP, WATERMARK FOR ts AS ts - INTERVAL '0.04' SECOND)
             WITH ({source});
             CREATE TABLE lots (auction BIGINT PRIMARY KEY, category BIGINT) WITH ({lots}, slot = 'lots');
             CREATE SINK totals WITH ({totals}, key = 'category') AS {query};
             CREATE SINK rises WITH ({rises}) AS SELECT * FROM bid MATCH_RECOGNIZE (
               PARTITION BY auction ORDER BY ts, price MEASURES A.price AS low, C.price AS high
               PATTERN (A B C) WITHIN INTERVAL '1' SECOND DEFINE B AS B.price > A.price, C AS C.price > B.price);"
        )
    }

    /// Returns the rows that a finished job wrote, and drops its replication slot.
    pub(super) async fn finish(&self) -> anyhow::Result<Vec<String>> {
        let dropped = async || {
            let drop = "SELECT pg_drop_replication_slot('lots')";
            Ok(self.server.psql().args(["-c", drop]).output()?.status.success())
        };
        crate::until("the release of the slot", dropped).await?;
        let rows = self.server.run("TABLE totals") + &self.server.run("TABLE rises");
        Ok(rows.lines().map(|row| row.replace('|', ",")).collect())
    }
}

/// The expected rows of both tables for these numbers of bids and table rows.
pub(super) fn expected(bids: u64, lots: u64) -> Vec<String> {
    let mut auctions: BTreeMap<u64, Vec<(u64, u64)>> = BTreeMap::new();
    for (auction, price, time) in (0..bids).map(bid) {
        auctions.entry(auction).or_default().push((time, price));
    }
    let mut rows = updating::expected(bids, lots);
    for (auction, mut bids) in auctions {
        bids.sort_unstable();
        let mut rest = &bids[..];
        while let [(_, low), (_, middle), (_, high), after @ ..] = rest {
            if low < middle && middle < high {
                rows.push(format!("{auction},{low},{high}"));
                rest = after;
            } else {
                rest = &rest[1..];
            }
        }
    }
    rows
}

/// Writes the rows of the table with `psql`, one transaction in each `interval`. Retries while the server is down.
pub(super) fn write_lots(psql: &Command, lots: u64, interval: Duration) -> anyhow::Result<()> {
    for first in (0..lots).step_by(AUCTIONS as usize) {
        let mut statements = format!("DELETE FROM lots WHERE auction = {};", updating::lot(first).0);
        for (auction, category) in (first..lots.min(first + AUCTIONS)).map(updating::lot) {
            let upsert = format!("ON CONFLICT (auction) DO UPDATE SET category = {category}");
            write!(statements, "INSERT INTO lots VALUES ({auction}, {category}) {upsert};")?;
        }
        let began = Instant::now();
        loop {
            std::thread::sleep(interval);
            let mut command = Command::new(psql.get_program());
            let output = command.args(psql.get_args()).args(["-c", &statements]).output()?;
            if output.status.success() {
                break;
            }
            ensure!(began.elapsed() < SETTLE_DEADLINE, "{output:?}");
        }
    }
    Ok(())
}

/// Fails if `shown`, or any file below the directories, contains the password. An agent's journal is exempt:
/// it stores the secrets of its tasks, and only root can read it.
pub(super) fn check_secrecy(shown: &str, directories: &[&Path]) -> anyhow::Result<()> {
    ensure!(!shown.contains(PASSWORD_MARKER), "{shown}");
    let mut grep = Command::new("grep");
    let found = grep
        .args(["-rlsF", "--devices=skip", "--exclude=proffer*", "--exclude=journal"])
        .arg(PASSWORD_MARKER)
        .args(directories)
        .output()?;
    ensure!(found.stdout.is_empty(), "{}", String::from_utf8_lossy(&found.stdout));
    Ok(())
}
