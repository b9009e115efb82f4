//! `proffer stream top`: live metrics for each step of a job.

use std::io::IsTerminal as _;
use std::time::Duration;

use proffer_streaming::report::Vertex;
use serde::Serialize;
use serde_json::Value;

use super::listing::{format_millis, jobs, read};
use crate::commands::OutputArgs;
use crate::commands::workload::client::SchedulerClient;
use crate::exit::Failure;
use crate::output::{Format, Row, print as rows, text};

const INTERVAL: Duration = Duration::from_secs(1);
/// The escape sequence that clears the screen.
const CLEAR: &str = "\x1b[H\x1b[2J";

#[derive(Serialize)]
struct Step(Vertex);

impl Row for Step {
    const TITLES: &'static [&'static str] = &[
        "STEP",
        "IN/S",
        "OUT/S",
        "BUSY",
        "BACKPRESSURE",
        "STATE",
        "LAG",
        "LATE",
        "REJECTED",
    ];
    fn cells(&self) -> Vec<String> {
        let Vertex { name, busy, .. } = &self.0;
        let rate = |rate: f64| format!("{rate:.0}");
        let share = |share: f64| format!("{:.0} %", share * 100.0);
        vec![
            name.clone(),
            rate(self.0.rows_in_per_s),
            rate(self.0.rows_out_per_s),
            share(*busy),
            share(self.0.held_back),
            proffer_units::format_bytes(self.0.state_bytes),
            self.0.lag_ms.map(format_millis).unwrap_or_default(),
            self.0.late.to_string(),
            self.0.rejected.to_string(),
        ]
    }
}

/// Refreshes the table on a terminal; prints it once otherwise.
pub(super) async fn run(client: &SchedulerClient, output: &OutputArgs, name: Option<&str>) -> Result<(), Failure> {
    let is_live = output.output == Format::Table && std::io::stdout().is_terminal();
    loop {
        let path = name.map_or("/v1/jobs".to_owned(), super::job_path);
        let value = client.request("GET", &path, None).await?;
        if is_live {
            text(CLEAR)?;
        }
        match name {
            Some(_) => steps(output, &value)?,
            None => jobs(output, &value)?,
        }
        if !is_live {
            return Ok(());
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

fn steps(output: &OutputArgs, value: &Value) -> Result<(), Failure> {
    let job = read(value)?;
    let vertices = job.report.into_iter().flat_map(|report| report.vertices);
    Ok(rows(output.output, &vertices.map(Step).collect::<Vec<_>>())?)
}
