//! An unbounded job that computes requests, failures and latency by route and minute from the access logs of the web
//! service in `examples/src/web`. `clicks.sql` computes the same.
//!
//! ```sh
//! cargo run -p proffer-examples --example clicks -- '/srv/web/*/access.log' /tmp/clicks --local
//! ```
//! It follows the logs until Ctrl-C. Without `--local` it prints how to run it on a cluster.

use std::process::ExitCode;
use std::time::Duration;

use proffer_stream_engine::typed::{Destination, Job, Origin, Record, Timestamp, Window};

/// The fields of an access log line that the job uses.
#[derive(Record)]
struct Request {
    #[record(event_time)]
    ts_ms: Timestamp,
    route: String,
    status: i32,
    latency_us: i64,
}

/// The result for one route and minute.
#[derive(Record)]
struct Clicks {
    minute: Timestamp,
    route: String,
    requests: i64,
    failed: Option<i64>,
    p99_us: Option<f64>,
}

/// A job that follows the files that match `logs`, and writes into the directory `clicks`.
pub fn job(logs: &str, clicks: &str) -> Job {
    let (logs, clicks) = (logs.to_owned(), clicks.to_owned());
    Job::new("clicks", move |flow| {
        let requests = Origin::<Request>::connector("files")
            .with("path", &logs)
            // A window closes when all logs are one second past its end. A log that is idle for 5 s does not hold back
            // the watermark.
            .disorder(Duration::from_secs(1))
            .idle_after(Duration::from_secs(5));
        flow.source("requests", requests)
            .key_by(|request| request.route.clone())
            .window(Window::tumbling(Duration::from_secs(60)))
            .aggregate(|rows| {
                let failed = rows.sum(|request| i64::from(request.status >= 500));
                (
                    rows.count(),
                    failed,
                    rows.percentile(0.99, |request| request.latency_us),
                )
            })
            .map(|window| {
                let (requests, failed, p99_us) = window.value;
                Clicks {
                    minute: window.start,
                    route: window.key.clone(),
                    requests,
                    failed,
                    p99_us,
                }
            })
            .sink("clicks", Destination::connector("files").with("path", &clicks));
    })
}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [logs, clicks, ..] = &arguments[..] else {
        eprintln!("expected two paths: the access logs, and a directory for the results");
        return ExitCode::from(2);
    };
    proffer_streaming::main(job(logs, clicks))
}
