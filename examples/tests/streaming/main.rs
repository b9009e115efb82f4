//! Tests of the example streaming jobs, on small inputs with known results.

mod clicks_equivalence;
mod harness;
mod program;
mod restarts;
mod scripts;

#[allow(dead_code, unreachable_pub)]
#[path = "../../streaming/clicks.rs"]
mod clicks;
#[allow(dead_code, unreachable_pub)]
#[path = "../../streaming/fraud.rs"]
mod fraud;
