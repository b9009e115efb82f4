//! Compares patterns, models, PostgreSQL upserts and Avro with the programs that teams would otherwise use.
//!
//! `cargo bench -p proffer-stream-engine --bench peers -- [--scale FACTOR] [avro | pattern | predict | upserts]...`

#![allow(clippy::print_stdout)]

mod avro;
mod flink;
mod pattern;
mod predict;
mod upserts;

/// The allocator of `proffer`.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// A comparison, whose argument scales its number of rows.
type Comparison = fn(f64);

const COMPARISONS: [(&str, Comparison); 4] = [
    ("avro", avro::run),
    ("pattern", pattern::run),
    ("predict", predict::run),
    ("upserts", upserts::run),
];

/// The CPU time of this process so far.
fn processor_seconds() -> f64 {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

fn main() {
    let mut arguments = std::env::args().skip(1).filter(|argument| argument != "--bench");
    let mut scale = 1.0;
    let mut selected = Vec::new();
    while let Some(argument) = arguments.next() {
        if argument == "--scale" {
            let factor = arguments.next().and_then(|factor| factor.parse().ok());
            scale = factor.expect("--scale takes a number");
        } else {
            let comparison = COMPARISONS.into_iter().find(|(name, _)| *name == argument);
            selected.push(comparison.unwrap_or_else(|| panic!("unknown comparison {argument}")));
        }
    }
    if selected.is_empty() {
        selected.extend(COMPARISONS);
    }
    for (name, run) in selected {
        println!("## {name}");
        run(scale);
    }
}
