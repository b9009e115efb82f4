//! `proffer-master`: the standalone master binary.

use clap::Parser;

/// A master handles many small messages. With this allocator it launches 20 % more tasks a second than with the system
/// allocator (`cargo bench -p proffer-tests --bench cluster-scale`).
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Debug, Parser)]
#[command(name = "proffer-master", version = proffer_settings::version::full(), about = "Runs a Proffer master")]
struct Command {
    #[command(flatten)]
    args: proffer_master::Args,
}

fn main() -> anyhow::Result<()> {
    proffer_settings::record_commit!();
    let (command, origins) = proffer_settings::parse::<Command>();
    proffer_master::main_with(proffer_master::Args {
        origins,
        ..command.args
    })
}
