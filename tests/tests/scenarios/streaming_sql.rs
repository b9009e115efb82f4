//! Streaming SQL against DuckDB and PostgreSQL: the short forms of the programs in `tests/sql`.

use std::process::Command;

use proffer_tests::cluster;

#[test]
#[ignore = "run by .ci/run sql"]
fn seeded_queries_give_the_rows_that_duckdb_gives() -> anyhow::Result<()> {
    // Fewer would leave out a mode.
    python(&["-m", "differential", "--queries=400"])
}

#[test]
#[ignore = "run by .ci/run sql"]
fn the_queries_of_tpc_h_give_the_rows_that_duckdb_gives() -> anyhow::Result<()> {
    python(&["tpch.py"])
}

#[test]
#[ignore = "run by .ci/run databases"]
fn sinks_equal_postgresql_through_seeded_histories() -> anyhow::Result<()> {
    proffer_tests::require_isolation!();
    if !std::path::Path::new("/usr/lib/postgresql").exists() {
        proffer_skip::skip!("no PostgreSQL in /usr/lib/postgresql");
        return Ok(());
    }
    python(&["-m", "differential.histories", "--histories=2", "--steps=25"])
}

#[test]
#[ignore = "run by .ci/run kafka"]
fn topics_equal_a_model_through_seeded_histories() -> anyhow::Result<()> {
    proffer_tests::require_isolation!();
    let Some(kafka) = proffer_test_kafka::Kafka::builder()
        .property("auto.create.topics.enable", "false")
        .start()
    else {
        return Ok(());
    };
    let brokers = format!("--kafka={}", kafka.bootstrap());
    let options = std::env::var("PROFFER_HISTORIES").unwrap_or_default();
    let mut arguments = vec!["-m", "differential.histories", &brokers, "--histories=2", "--steps=25"];
    arguments.extend(options.split_whitespace());
    python(&arguments)
}

/// Runs a program of `tests/sql` on the `proffer` command.
fn python(arguments: &[&str]) -> anyhow::Result<()> {
    let Some(python) = std::env::var_os("PROFFER_PYTHON") else {
        proffer_skip::skip!("PROFFER_PYTHON names no Python with duckdb");
        return Ok(());
    };
    let output = Command::new(python)
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/sql"))
        .arg("-B")
        .args(arguments)
        .arg(cluster::built("proffer-under-test")?)
        .output()?;
    let [printed, errors] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    anyhow::ensure!(output.status.success(), "{printed}{errors}");
    println!("{printed}");
    Ok(())
}
