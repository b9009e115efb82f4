//! A streaming job with a slow operator that saturates one worker on any machine.

use std::process::ExitCode;
use std::time::Duration;

use proffer_stream_engine::typed::{Destination, Job, Origin, Record};

const ROWS_A_SECOND: &str = "100";
/// Enough keys to balance the workers.
const KEYS: i64 = 100;
const EACH_ROW: Duration = Duration::from_millis(9);

#[derive(Clone, Record)]
struct Number {
    n: i64,
}

pub(crate) fn main() -> ExitCode {
    proffer_streaming::main(Job::new("slow", |flow| {
        let numbers = Origin::<Number>::connector("generator").with("kind", "sequence");
        flow.source("numbers", numbers.with("rate", ROWS_A_SECOND).with("splits", "6"))
            .key_by(|number| number.n % KEYS)
            .reduce(|_, number| {
                std::thread::sleep(EACH_ROW);
                number.clone()
            })
            .named("ponder")
            .sink("nowhere", Destination::connector("blackhole"));
    }))
}
