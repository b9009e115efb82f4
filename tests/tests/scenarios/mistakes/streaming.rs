//! Streaming jobs. An edit has fields of the specification, or is `OLD => NEW` for a part of the script.

use std::fs::File;
use std::io::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use proffer_test_kafka::Kafka;
use proffer_test_postgres::Postgres;
use proffer_tests::{require_isolation, until};
use serde_json::{Value, json};
use tokio::task::{JoinSet, block_in_place};

use super::runner::{STEPS, Workload, run};
use super::site::{Site, edited};
use super::{Kind, Outcome};

/// A job that copies a growing file to a table. Another of its queries has about 30 MiB of state.
struct Pipeline {
    postgres: Postgres,
    /// The connector options of the servers, by the word that stands for them in the script.
    servers: Vec<(&'static str, String)>,
    spec: Value,
    original: Value,
    written: Arc<AtomicU64>,
    _kafka: Option<Kafka>,
    _producer: JoinSet<()>,
}

impl Pipeline {
    fn write_version(&self, site: &mut Site, edit: &str) -> anyhow::Result<String> {
        let mut script = self.spec["sql"].as_str().context("a script")?.to_owned();
        let mut fields = edit;
        if let Some((old, new)) = edit.split_once(" => ") {
            ensure!(script.contains(old), "the script has no {old}");
            script = script.replacen(old, new, 1);
            fields = "";
        }
        for (word, options) in &self.servers {
            script = script.replace(word, options);
        }

        let mut spec = self.spec.clone();
        spec["sql"] = script.into();
        let mut spec = edited(&spec, fields)?;
        spec.as_object_mut()
            .context("a map")?
            .retain(|_, value| !value.is_null());
        site.write("shop.yaml", &spec.to_string())
    }
}

impl Workload for Pipeline {
    const SCHEDULER: &str = "streaming";
    const STATUS: &str = "/v1/jobs/shop";

    async fn deploy(site: &mut Site, kind: Kind) -> anyhow::Result<Self> {
        let postgres = Postgres::builder().password("sesame").start().context("PostgreSQL")?;
        postgres.run("CREATE TABLE orders (n bigint)");
        let options = postgres
            .option_pairs()
            .into_iter()
            .filter(|(key, _)| *key != "password_file");
        let options = Vec::from_iter(options.map(|(key, value)| format!("'{key}' = '{value}'")));
        let mut servers = vec![("POSTGRES", options.join(", "))];
        let mut kafka = None;
        if kind == Kind::Kafka {
            let brokers = kafka.insert(block_in_place(|| Kafka::builder().start()).context("Kafka")?);
            servers.push((
                "KAFKA",
                format!("connector = 'kafka', brokers = '{}'", brokers.bootstrap()),
            ));
        }

        let input = site.write("input/orders.json", "")?;
        let sql = format!(
            "CREATE SOURCE s (n BIGINT) WITH (connector = 'files', path = '{input}');
             CREATE SINK o WITH (POSTGRES, password_env = 'KEY', table = 'orders') AS SELECT n FROM s;
             CREATE SOURCE keys (n BIGINT) WITH (connector = 'generator', kind = 'sequence', rows = 20000);
             CREATE SINK seen WITH (connector = 'blackhole') AS
             SELECT DISTINCT CAST(n AS VARCHAR) || REPEAT('x', 2000) AS k FROM (SELECT n FROM keys UNION ALL SELECT n FROM s);
             /*more*/"
        );
        let written = Arc::<AtomicU64>::default();
        let mut pipeline = Self {
            postgres,
            servers,
            spec: json!({"name": "shop", "role": "shop", "sql": sql, "workers": 2, "env": {"KEY": "{{secret.shop/key}}"}}),
            original: Value::Null,
            _kafka: kafka,
            _producer: JoinSet::from_iter([keep_writing(File::create(input)?, written.clone())]),
            written,
        };
        let file = pipeline.write_version(site, "")?;
        site.run(&format!("stream run {file} --wait 60")).await?;
        until("the state", async || {
            pipeline.original = site.get(Self::STATUS).await?;
            Ok(pipeline.original["report"]["snapshot"]["bytes"].as_u64() > Some(40_000_000))
        })
        .await?;
        Ok(pipeline)
    }

    fn command(&self, site: &mut Site, edit: &str, outcome: Outcome) -> anyhow::Result<String> {
        // Even with consent, a change that fails must lose nothing.
        let consent = if outcome == Outcome::Refused {
            ""
        } else {
            " --allow-state-loss"
        };
        Ok(format!(
            "stream update {} --wait 120{consent}",
            self.write_version(site, edit)?
        ))
    }

    async fn verify(&mut self, site: &mut Site, _: Outcome) -> anyhow::Result<()> {
        let count = self.written.load(Ordering::Relaxed) + 1;
        let query = format!("SELECT count(DISTINCT n), count(*) FROM orders WHERE n <= {count}");
        until("each row exactly once", async || {
            let status = site.get(Self::STATUS).await?;
            ensure!(
                status["spec"] == self.original["spec"] && status["outcome"].is_null(),
                "{status}"
            );
            Ok(status["verdict"]["state"] == "done" && self.postgres.run(&query).trim() == format!("{count}|{count}"))
        })
        .await
    }
}

async fn keep_writing(mut file: File, written: Arc<AtomicU64>) {
    for number in 1..100_000 {
        file.write_all(format!("{{\"n\": {number}}}\n").as_bytes())
            .expect("the input is writable");
        written.store(number, Ordering::Relaxed);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run streaming"]
async fn a_streaming_job_survives_each_mistake() -> anyhow::Result<()> {
    require_isolation!();
    run::<Pipeline>(Kind::Stream, &[]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run streaming"]
async fn a_streaming_job_survives_each_mistake_through_takeovers() -> anyhow::Result<()> {
    require_isolation!();
    run::<Pipeline>(Kind::Stream, STEPS).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run kafka"]
async fn a_streaming_job_survives_each_mistake_with_kafka() -> anyhow::Result<()> {
    require_isolation!();
    run::<Pipeline>(Kind::Kafka, &[]).await
}
