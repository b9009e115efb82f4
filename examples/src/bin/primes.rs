//! Standalone binary of the prime-counting framework and its executor.

use clap::Parser;
use proffer_examples::primes::{self, Args};

fn main() -> anyhow::Result<()> {
    primes::main_with(Args::parse())
}
