//! `proffer stream show --partitions` and `proffer stream reset`: the positions and watermarks of a job's sources.

use proffer_stream_engine::internal::{LISTED_SPLITS_MAX, SplitStatus};
use proffer_units::format_timestamp;
use serde::Serialize;
use serde_json::{Value, json};

use super::migration::MigrationArgs;
use super::{StreamingArgs, job_path, status};
use crate::commands::OutputArgs;
use crate::commands::workload::decode;
use crate::exit::{Failure, FailureKind};
use crate::output::{self, columns};

#[derive(Debug, clap::Args)]
pub(crate) struct ResetArgs {
    #[command(flatten)]
    target: StreamingArgs,
    /// Name of the job.
    name: String,
    /// Name of the source, as the script declares it.
    source: String,
    /// New position: `earliest` or, for Kafka, also `latest`, an offset, or a time such as 2026-03-01T12:00:00Z.
    #[arg(long, value_name = "POSITION", required_unless_present = "watermark")]
    to: Option<String>,
    /// Move only this partition or file, as `show --partitions` names it.
    #[arg(long, value_name = "NAME", requires = "to")]
    partition: Option<String>,
    /// Forget the event time of the source. Windows and other steps that wait for its watermark start empty.
    #[arg(long)]
    watermark: bool,
    #[command(flatten)]
    migration: MigrationArgs,
}

#[derive(Serialize)]
struct PartitionRow {
    #[serde(flatten)]
    status: SplitStatus,
}

columns!(row: PartitionRow {
    "SOURCE" => row.status.source,
    "PARTITION" => row.status.partition,
    "WORKER" => row.status.worker,
    "STATE" => format!("{:?}", row.status.state).to_lowercase(),
    "OFFSET" => row.status.offset.map(|offset| offset.to_string()).unwrap_or_default(),
    "WATERMARK" => row.status.watermark_ms.map(|ms| format_timestamp(ms.div_euclid(1_000))).unwrap_or_default(),
});

pub(super) fn list(output: &OutputArgs, job: &Value) -> Result<(), Failure> {
    let Some(partitions) = job.get("partitions") else {
        return Err(Failure::failed(
            "the job reports no partitions: it is not running, has no input yet, or runs on a release before 0.1.4",
        ));
    };
    let mut partitions: Vec<SplitStatus> = decode(partitions.clone())?;
    if partitions.len() >= LISTED_SPLITS_MAX {
        eprintln!("warning: the list has only the {LISTED_SPLITS_MAX} partitions that are failing or furthest behind");
    }
    partitions.sort_by_cached_key(|status| (status.source.clone(), status.partition.len(), status.partition.clone()));
    let rows = Vec::from_iter(partitions.into_iter().map(|status| PartitionRow { status }));
    Ok(output::print(output.output, &rows)?)
}

pub(super) async fn reset(args: &ResetArgs) -> Result<(), Failure> {
    let client = args.target.find().await?;
    // An unknown job has the same status code as an unknown route.
    status(&client, &args.name).await?;
    let body = json!({
        "source": args.source,
        "to": args.to,
        "partition": args.partition,
        "watermark": args.watermark,
        "allow_state_loss": args.migration.allow_state_loss,
    });
    let path = format!("{}/reset", job_path(&args.name));
    match client.change("POST", &path, Some(body)).await {
        Err(failure) if failure.kind == FailureKind::NotFound => Err(Failure::rejected(
            "the scheduler is of an older release, which cannot reset a source; upgrade it",
        )),
        response => {
            args.migration
                .report(&client, &args.name, &decode(response?)?, false)
                .await
        }
    }
}
