//! Benchmark of container launches in one agent with the default isolators: single launches, also in an agent with 1 GB
//! of memory and with runc; 100 concurrent launches; and 1,000 containers launched and destroyed.
//!
//! Each measurement starts before a mock master sends the launch, and ends at the payload's first instruction.
//!
//! `cargo bench -p proffer-tests --bench containerizer [-- --quick]`

#![allow(clippy::print_stdout, reason = "a benchmark prints its figures")]

mod agent;
#[path = "../../../agent/tests/agent/support/fake_master.rs"]
mod fake_master;
mod many;
mod master;
mod runc;

use std::path::PathBuf;

use proffer_tests::bench::{self, Stamp};
use proffer_tests::capabilities;

use agent::Agent;
use runc::Runc;

const BENCH: &str = "containerizer";
const BALLAST_MIB: usize = 1024;

fn main() -> anyhow::Result<()> {
    if let Some(args) = agent::own_arguments() {
        return agent::run(args);
    }
    if !capabilities::can_isolate() {
        return Ok(());
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(measure())
}

async fn measure() -> anyhow::Result<()> {
    bench::print_machine(BENCH);
    let directory = Directory::create()?;
    let mut stamp = Stamp::build(&directory.0)?;
    let rounds = if bench::is_quick() { 50 } else { 300 };
    one_by_one(&directory.0, &mut stamp, rounds).await?;
    let mut agent = Agent::start(&directory.0.join("crowd"), 0).await?;
    many::at_once(&mut agent, &mut stamp, 100).await?;
    many::many(&mut agent, &mut stamp, 1_000).await
}

/// Each round launches one container of each kind, so noise affects all alike. The order rotates, because each launch
/// leaves cleanup work for the next.
async fn one_by_one(directory: &std::path::Path, stamp: &mut Stamp, rounds: usize) -> anyhow::Result<()> {
    let mut small = Agent::start(&directory.join("small"), 0).await?;
    let mut large = Agent::start(&directory.join("large"), BALLAST_MIB).await?;
    let peer = match Runc::find(directory, stamp)? {
        Some(peer) => Some(peer),
        None => {
            eprintln!("skipped: runc not installed");
            None
        }
    };
    let (mut small_ms, mut large_ms, mut peer_ms) = (Vec::new(), Vec::new(), Vec::new());
    for round in 0..rounds {
        for kind in 0..3 {
            match ((round + kind) % 3, &peer) {
                (0, _) => small_ms.push(single(&mut small, stamp, &format!("small-{round}")).await?),
                (1, _) => large_ms.push(single(&mut large, stamp, &format!("large-{round}")).await?),
                (_, Some(peer)) => peer_ms.push(peer.launch(stamp, &format!("peer-{round}")).await?),
                (_, None) => {}
            }
        }
    }
    bench::print(
        BENCH,
        "large_agent_resident_mib",
        bench::resident_mib(large.pid())?,
        "MiB",
        1,
    );
    bench::print_percentiles(BENCH, "message_to_running", "ms", &mut small_ms);
    bench::print_percentiles(BENCH, "message_to_running_1gb", "ms", &mut large_ms);
    let median = bench::percentile(&small_ms, 0.5);
    let ratio = bench::percentile(&large_ms, 0.5) / median;
    bench::print(BENCH, "1gb_to_small_p50_ratio", ratio, "", rounds);
    if peer.is_some() {
        bench::print_percentiles(BENCH, "runc", "ms", &mut peer_ms);
        let ratio = bench::percentile(&peer_ms, 0.5) / median;
        bench::print(BENCH, "runc_to_ours_p50_ratio", ratio, "", rounds);
    }
    Ok(())
}

/// Measures one launch, and returns after the task's terminal update.
async fn single(agent: &mut Agent, stamp: &mut Stamp, id: &str) -> anyhow::Result<f64> {
    let sent = bench::monotonic_nanos();
    agent.link.launch(stamp, id, 0)?;
    let (_, first, _) = stamp.receive().await?;
    agent.link.ended(1).await?;
    Ok(first.saturating_sub(sent) as f64 / 1e6)
}

/// The benchmark's temporary directory.
struct Directory(PathBuf);

impl Directory {
    fn create() -> std::io::Result<Self> {
        use std::os::unix::fs::PermissionsExt;
        let path = PathBuf::from(format!("/var/tmp/proffer-bench-{}", std::process::id()));
        std::fs::create_dir_all(&path)?;
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755))?;
        Ok(Directory(path))
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}
