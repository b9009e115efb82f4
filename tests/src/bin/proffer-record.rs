//! Records the work directory of a released master as a fixture for upgrade tests.
//!
//! `cargo run -p proffer-tests --bin proffer-record -- --master PATH --into tests/fixtures/registry-level-2`

use std::path::PathBuf;

use clap::Parser;

#[derive(Debug, Parser)]
#[command(about = "Records the work directory of a released master")]
struct Args {
    /// The `proffer-master` of the release.
    #[arg(long)]
    master: PathBuf,
    /// The directory to create.
    #[arg(long)]
    into: PathBuf,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    proffer_tests::registry_fixture::record(&args.master, &args.into).await
}
