//! An example framework with a custom executor, which counts primes in ranges of numbers.
//!
//! One program is both scheduler and executor. The scheduler splits the numbers into ranges and sums the results. Each
//! agent runs the program as a long-lived executor, which counts each range on a thread. An interrupted range is counted
//! again. The results stay in the framework state, so a later run counts only new ranges.

mod executor;
mod scheduler;

use std::ops::Range;

use anyhow::Context as _;
use proffer_sdk::program;

/// Counts primes, with one task for each range of numbers.
#[derive(Debug, Clone, clap::Parser)]
#[command(name = "primes", version)]
pub struct Args {
    #[command(flatten)]
    pub program: program::Args,
    /// Count the primes below this number.
    #[arg(long, default_value_t = 1_000_000)]
    pub below: u64,
    /// Number of ranges, and so of tasks.
    #[arg(long, default_value_t = 20)]
    pub parts: u64,
    /// Shell command that starts the executor on an agent; by default this program at the same path.
    #[arg(long)]
    pub executor_command: Option<String>,
    /// Run as the executor; agents pass this flag.
    #[arg(long)]
    pub as_executor: bool,
}

impl Args {
    fn executor_command(&self) -> anyhow::Result<String> {
        if let Some(command) = &self.executor_command {
            return Ok(command.clone());
        }
        let program = std::env::current_exe().context("failed to find the current executable")?;
        Ok(format!("exec '{}' --as-executor", program.display()))
    }
}

/// Runs the scheduler or the executor on a new runtime.
///
/// # Errors
/// The master rejects the framework, a task fails, or the executor's environment is missing.
pub fn main_with(args: Args) -> anyhow::Result<()> {
    if !args.as_executor {
        return args.program.run(args.clone());
    }
    program::start_logging(&args.program.log_level);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(executor::run())
}

fn parts(below: u64, count: u64) -> Vec<Range<u64>> {
    let size = below.div_ceil(count).max(1);
    (0..below)
        .step_by(usize::try_from(size).unwrap_or(usize::MAX))
        .map(|from| from..(from + size).min(below))
        .collect()
}

/// Encodes a range as task data.
fn encode_range(range: &Range<u64>) -> String {
    format!("{}..{}", range.start, range.end)
}

fn decode_range(data: &[u8]) -> Option<Range<u64>> {
    let (start, end) = std::str::from_utf8(data).ok()?.split_once("..")?;
    Some(start.parse().ok()?..end.parse().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ranges_cover_all_numbers() {
        for (below, count) in [(0, 3), (10, 3), (10, 10), (10, 20), (11, 4)] {
            let parts = parts(below, count);
            assert!(parts.len() as u64 <= count);
            let numbers: Vec<u64> = parts.iter().cloned().flatten().collect();
            assert_eq!(numbers, (0..below).collect::<Vec<_>>());
            assert!(
                parts
                    .iter()
                    .all(|range| decode_range(encode_range(range).as_bytes()).as_ref() == Some(range))
            );
        }
        assert_eq!(decode_range(b"1.2"), None);
    }
}
