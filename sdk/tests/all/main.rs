//! SDK tests against scripted masters. They share one binary, because linking takes longer than the tests.

mod backpressure;
mod batches;
mod calls;
mod demand;
mod driver;
mod executor;
mod group;
mod matcher;
mod operator;
#[cfg(feature = "program")]
mod program;
mod restart;
mod state;
mod wait_reason;
