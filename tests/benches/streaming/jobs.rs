//! The jobs of the streaming benchmark. `flink/Jobs.java` has their Flink versions.

use std::io::Write as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use proffer_stream_engine::dataflow::Graph;
use proffer_stream_engine::key::mix;
use proffer_stream_engine::local::{Handle, Local, Outcome};
use proffer_stream_engine::plan::Kind;
use proffer_stream_engine::sql;
use proffer_stream_engine::typed::{Destination, Job, Origin, Record, Timestamp, Window};

/// A job that is compared with Flink.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Compared {
    /// Its name, the same on both sides.
    pub(crate) name: &'static str,
    /// The target ratio of Flink's CPU time to Proffer's.
    pub(crate) goal: f64,
    /// Millions of input rows for Proffer and for Flink.
    pub(crate) millions: (u64, u64),
}

pub(crate) const ALL: [Compared; 9] = [
    compared("q0", 20.0, (200, 40)),
    compared("q1", 20.0, (200, 40)),
    compared("window", 25.0, (100, 20)),
    compared("q5", 25.0, (100, 10)),
    compared("q7", 25.0, (100, 20)),
    compared("q8", 25.0, (20, 4)),
    compared("window-1m", 40.0, (50, 10)),
    compared("typed-window", 15.0, (100, 20)),
    compared("json-window", 5.0, (4, 4)),
];

const fn compared(name: &'static str, goal: f64, millions: (u64, u64)) -> Compared {
    Compared { name, goal, millions }
}

/// The number of workers, and of Flink slots.
pub(crate) const WORKERS: usize = 2;

const TUMBLE: &str = "FROM TUMBLE(bid, ts, INTERVAL '10' SECOND)";

/// The query of `parquet-join`.
pub(crate) const JOIN: &str = "SELECT c.country, COUNT(*) AS orders, SUM(o.amount) AS amount
    FROM orders AS o JOIN customers AS c ON o.customer = c.id GROUP BY c.country";

/// The query of `parquet-distinct`.
pub(crate) const DISTINCT: &str = "SELECT product, COUNT(DISTINCT customer) AS customers FROM orders GROUP BY product";

const ORDERS: &str = "orders (customer BIGINT, product BIGINT, amount BIGINT)";
const CUSTOMERS: &str = "customers (id BIGINT, country VARCHAR)";

/// Plans a job over this many rows. `lines` is the output directory of [`write_lines`].
pub(crate) fn graph(name: &str, rows: u64, lines: &Path) -> anyhow::Result<Graph> {
    if name == "typed-window" {
        return Ok(typed_window(rows).graph()?);
    }
    if let Some((sources, query)) = super::scaling::script(name, rows) {
        return graph_of(&sources, query, true);
    }
    let keys = match name {
        "window-1m" | "updating-1m" => 1_000_000,
        "window-10m" => 10_000_000,
        _ => 10_000,
    };
    let query = match name {
        "q0" => "SELECT auction, bidder, price, ts FROM bid".to_owned(),
        "q1" => "SELECT auction, bidder, CAST(price AS DOUBLE) * 9.08e-1 AS price, ts FROM bid".to_owned(),
        "window" | "window-1m" | "window-10m" | "json-window" | "parquet-window" => {
            format!(
                "SELECT auction, window_start, COUNT(*) AS bids {TUMBLE} GROUP BY auction, window_start, window_end"
            )
        }
        "parquet-join" => JOIN.to_owned(),
        "parquet-distinct" => DISTINCT.to_owned(),
        "updating" | "updating-1m" => "SELECT auction, COUNT(*) AS bids FROM bid GROUP BY auction".to_owned(),
        "q5" => {
            "SELECT auction, window_start, COUNT(*) AS bids FROM HOP(bid, ts, INTERVAL '2' SECOND, INTERVAL '10' SECOND)
                 GROUP BY auction, window_start, window_end"
                .to_owned()
        }
        "q7" => format!("SELECT window_start, MAX(price) AS price {TUMBLE} GROUP BY window_start, window_end"),
        "q8" => "SELECT p.id, p.window_start
                 FROM (SELECT id, window_start, window_end FROM TUMBLE(person, ts, INTERVAL '10' SECOND)
                       GROUP BY id, window_start, window_end) AS p
                 JOIN (SELECT seller, window_start, window_end FROM TUMBLE(sale, ts, INTERVAL '10' SECOND)
                       GROUP BY seller, window_start, window_end) AS s
                 ON p.id = s.seller AND p.window_start = s.window_start AND p.window_end = s.window_end"
            .to_owned(),
        _ => anyhow::bail!("{name} is none of {:?}", ALL.map(|job| job.name)),
    };
    let parquet = |table: &str| {
        let files = lines.join(table).join("*.parquet");
        format!(
            "connector = 'files', path = '{}', format = 'parquet', bounded = true",
            files.display()
        )
    };
    let sources = match name {
        "q8" => persons(rows),
        "json-window" => format!(
            "CREATE SOURCE bid (auction BIGINT, bidder BIGINT, price BIGINT, ts TIMESTAMP, channel VARCHAR, url VARCHAR,
                 WATERMARK FOR ts AS ts - INTERVAL '4' SECOND)
             WITH (connector = 'files', path = '{}/*', format = 'json', bounded = true);",
            lines.display()
        ),
        "parquet-window" => bids(&parquet("bid")),
        "parquet-join" | "parquet-distinct" => format!(
            "CREATE SOURCE {ORDERS} WITH ({}); CREATE SOURCE {CUSTOMERS} WITH ({});",
            parquet("orders"),
            parquet("customers")
        ),
        _ => bids(&generated(rows, keys)),
    };
    graph_of(&sources, &query, name.starts_with("updating"))
}

/// Plans a query whose rows are discarded.
fn graph_of(sources: &str, query: &str, is_changelog: bool) -> anyhow::Result<Graph> {
    // Over bounded input, only a sink with `operation` receives the changelog of each epoch.
    let sink = match is_changelog {
        true => "connector = 'files', path = '/nowhere', operation = 'op'",
        false => "connector = 'blackhole'",
    };
    let script = format!("{sources} CREATE SINK hole WITH ({sink}); INSERT INTO hole {query};");
    let mut plan = sql::plan(&script).with_context(|| script.clone())?;
    for node in &mut plan.nodes {
        if let Kind::Sink(sink) = &mut node.kind {
            sink.options = [("connector".to_owned(), "blackhole".to_owned())].into();
        }
    }
    Ok(plan.graph()?)
}

/// Declares the bids.
fn bids(options: &str) -> String {
    format!(
        "CREATE SOURCE bid (auction BIGINT NOT NULL, bidder BIGINT NOT NULL, price BIGINT NOT NULL, ts TIMESTAMP NOT NULL,
             WATERMARK FOR ts AS ts - INTERVAL '4' SECOND) WITH ({options});"
    )
}

fn generated(rows: u64, keys: u64) -> String {
    format!("connector = 'generator', kind = 'bids', rows = {rows}, splits = {WORKERS}, keys = {keys}")
}

/// Writes the input of a job as Parquet files: bids, or orders of 2,000 products with a tenth as many customers.
pub(crate) fn write_parquet(job: &str, directory: &Path, rows: u64) -> anyhow::Result<()> {
    let copy = |table: &str, columns: &str| {
        format!(
            "CREATE SINK {table}_files WITH (connector = 'files', path = '{}', format = 'parquet')
             AS SELECT {columns} FROM {table};",
            directory.join(table).display()
        )
    };
    let (customers, generator) = (rows / 10, format!("connector = 'generator', splits = {WORKERS}"));
    let script = match job {
        "parquet-window" => bids(&generated(rows, 10_000)) + &copy("bid", "*"),
        _ => format!(
            "CREATE SOURCE {ORDERS} WITH ({generator}, rows = {rows}, 'fields.customer.min' = 1,
                 'fields.customer.max' = {customers}, 'fields.product.min' = 1, 'fields.product.max' = 2000,
                 'fields.amount.min' = 1, 'fields.amount.max' = 10000);
             CREATE SOURCE customers (id BIGINT) WITH ({generator}, rows = {customers}, kind = 'sequence'); {} {}",
            copy("orders", "*"),
            copy(
                "customers",
                "id + 1 AS id, 'country ' || CAST(id % 50 AS VARCHAR) AS country"
            )
        ),
    };
    let plan = sql::plan(&script)?;
    plan.graph()?;
    let graph = move || plan.graph().expect("it was planned before");
    let outcome = Local::new("lines", WORKERS).run(graph, &Handle::default())?;
    ensure!(outcome == Outcome::Finished, "no rows were written");
    Ok(())
}

/// One row in four is a person. The others are sales by one of the last thousand persons.
fn persons(rows: u64) -> String {
    let source = |name: &str, rows: u64, per_ms: u64, seller: &str| {
        format!(
            "CREATE SOURCE {name} (id BIGINT NOT NULL, {seller} ts AS TO_TIMESTAMP_LTZ(id / {per_ms}, 3),
                 WATERMARK FOR ts AS ts - INTERVAL '4' SECOND)
             WITH (connector = 'generator', kind = 'sequence', rows = {rows}, splits = {WORKERS});"
        )
    };
    source("person", rows / 4, 25, "") + &source("sale", rows / 4 * 3, 75, "seller AS id / 3 - id * 7919 % 1000,")
}

#[derive(Debug, Record)]
struct Bid {
    auction: i64,
    #[record(event_time)]
    ts: Timestamp,
}

fn typed_window(rows: u64) -> Job {
    Job::new("typed-window", move |flow| {
        let origin = Origin::<Bid>::connector("generator")
            .with("kind", "bids")
            .with("rows", rows)
            .with("splits", WORKERS);
        flow.source("bid", origin.disorder(Duration::from_secs(4)))
            .key_by(|bid| bid.auction)
            .window(Window::tumbling(Duration::from_secs(10)))
            .count()
            .sink("hole", Destination::connector("blackhole"));
    })
}

/// Writes the bids as JSON lines of about 115 bytes into four files.
pub(crate) fn write_lines(directory: &Path, rows: u64) -> anyhow::Result<()> {
    const FILES: u64 = 4;
    std::fs::create_dir_all(directory)?;
    for file in 0..FILES {
        let mut writer = std::io::BufWriter::new(std::fs::File::create(directory.join(format!("bids-{file}.json")))?);
        for n in (file..rows).step_by(FILES as usize) {
            let hash = mix(n.wrapping_add(0x9e37_79b9_7f4a_7c15));
            writeln!(
                writer,
                r#"{{"auction":{},"bidder":{},"price":{},"ts":{},"channel":"channel-{}","url":"https://example.org/{}"}}"#,
                hash % 10_000,
                (hash >> 20) & 0xffff,
                1 + ((hash >> 40) & 0xf_ffff),
                n / 100,
                hash % 100,
                hash % 1_000,
            )?;
        }
        writer.flush()?;
    }
    Ok(())
}
