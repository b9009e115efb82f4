//! Records the work directory of a released master as a fixture for upgrade tests.
//!
//! `cargo run -p proffer-tests --bin proffer-harness -- record --master PATH --into tests/fixtures/registry-level-2`

use std::path::PathBuf;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The `proffer-master` of the release.
    #[arg(long)]
    master: PathBuf,
    /// The directory to create.
    #[arg(long)]
    into: PathBuf,
}

#[tokio::main]
pub(crate) async fn run(args: &Args) -> anyhow::Result<()> {
    proffer_tests::registry_fixture::record(&args.master, &args.into).await
}
