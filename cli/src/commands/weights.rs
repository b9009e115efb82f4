//! `proffer weights`: lists and sets the weights of roles.

use proffer_proto::v1::WeightInfo;
use serde::Serialize;

use super::{ClusterArgs, ListArgs, OrFail};
use crate::exit::Failure;
use crate::output::{self, columns};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum WeightsCommand {
    /// List weights that were set; other roles have 1.
    Ls(ListArgs),
    /// Set the weights of roles in one step.
    Set {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Weights, such as `ads=2`.
        #[arg(required = true, value_name = "ROLE=WEIGHT", value_parser = weight)]
        weights: Vec<WeightInfo>,
    },
}

#[derive(Debug, Serialize)]
struct WeightRow {
    role: String,
    weight: f64,
}

columns!(row: WeightRow {
    "ROLE" => row.role,
    "WEIGHT" => row.weight,
});

fn weight(text: &str) -> Result<WeightInfo, String> {
    let (role, weight) = text.rsplit_once('=').ok_or("expected ROLE=WEIGHT")?;
    let weight = weight
        .parse()
        .map_err(|error| format!("{weight:?} is not a number: {error}"))?;
    Ok(WeightInfo {
        weight,
        role: Some(role.to_owned()),
    })
}

pub(crate) async fn run(command: WeightsCommand) -> Result<(), Failure> {
    match command {
        WeightsCommand::Ls(ListArgs { cluster, output }) => {
            let weights = cluster.operator().get_weights().await.or_fail(&cluster)?;
            let rows: Vec<WeightRow> = weights
                .into_iter()
                .map(|info| WeightRow {
                    weight: info.weight,
                    role: info.role.unwrap_or_default(),
                })
                .collect();
            Ok(output::print(output.output, &rows)?)
        }
        WeightsCommand::Set { cluster, weights } => cluster.operator().update_weights(weights).await.or_fail(&cluster),
    }
}
