//! `proffer open`: the web pages in a browser.

use std::process::{Command, Stdio};

use proffer_sdk::CallError;

use super::ClusterArgs;
use crate::exit::{Failure, FailureKind};
use crate::{output, pages};

/// What opens an address on a desktop.
const OPENER: &str = "xdg-open";

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct OpenArgs {
    /// Print the address and open nothing. It logs a browser in once, within a minute.
    #[arg(long)]
    print: bool,
}

pub(crate) async fn run(cluster: &ClusterArgs, args: &OpenArgs) -> Result<(), Failure> {
    let mut operator = cluster.operator();
    operator.get_master().await.map_err(|error| cluster.failure(error))?;
    let leader = operator
        .leader()
        .ok_or_else(|| cluster.unreachable("no master leads"))?;
    let mut access = cluster.access();
    let code = match access.page_code().await {
        // The token was accepted above, so this is an older master that issues no codes.
        Err(CallError::Rejected(_)) => None,
        code => code.map_err(|error| cluster.failure(error))?,
    };
    let address = pages::address(access.leader().unwrap_or(leader), code.as_deref());
    output::text(&format!("{address}\n"))?;
    if args.print {
        return Ok(());
    }
    // What a browser says on its terminal is of no interest.
    let opener = Command::new(OPENER)
        .arg(&address)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status();
    match opener {
        Ok(status) if status.success() => Ok(()),
        Ok(_) => Err(Failure::new(
            FailureKind::Failed,
            format!("{OPENER} found no browser; open the address above"),
        )),
        Err(_) => {
            let text = format!("there is no {OPENER} on this machine; open the address above in a browser");
            Err(Failure::new(FailureKind::Unsupported, text))
        }
    }
}
