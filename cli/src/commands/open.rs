//! `proffer open`: opens the web UI in a browser.

use std::process::{Command, Stdio};

use proffer_sdk::CallError;

use super::{ClusterArgs, OrFail};
use crate::exit::Failure;
use crate::{output, platform, ui_url};

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct OpenArgs {
    /// Print the URL instead of opening it. It logs one browser in, and expires after a minute.
    #[arg(long)]
    print: bool,
}

pub(crate) async fn run(cluster: &ClusterArgs, args: &OpenArgs) -> Result<(), Failure> {
    let mut operator = cluster.operator();
    operator.get_master().await.or_fail(cluster)?;
    let leader = operator
        .leader()
        .ok_or_else(|| cluster.unreachable("no master is the leader"))?;
    let mut access = cluster.access();
    let code = match access.login_code().await {
        // The code is a one-time login for the browser. The masters accepted the caller's token in the request above,
        // so a rejection means that the master is too old to issue codes.
        Err(CallError::Rejected(_)) => None,
        code => code.or_fail(cluster)?,
    };
    let address = ui_url::address(access.leader().unwrap_or(leader), code.as_deref());
    output::text(&format!("{address}\n"))?;
    if args.print {
        return Ok(());
    }
    let (program, arguments) = platform::OPENER;
    // Discard the browser's terminal output.
    let opener = Command::new(program)
        .args(arguments)
        .arg(&address)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status();
    match opener {
        Ok(status) if status.success() => Ok(()),
        Ok(_) => Err(Failure::failed(format!(
            "{program} found no browser; open the address above"
        ))),
        Err(_) => {
            let text = format!("{program} is not installed; open the address above in a browser");
            Err(Failure::unsupported(text))
        }
    }
}
