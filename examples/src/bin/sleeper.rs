//! Standalone binary of the sleeper framework.

use clap::Parser;
use proffer_examples::sleeper::Args;

fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    args.program.run(args.clone())
}
