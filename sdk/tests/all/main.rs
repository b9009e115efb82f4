//! SDK tests against scripted masters. They share one binary, because linking takes longer than the tests.

#[cfg(feature = "program")]
mod attempts;
mod backpressure;
mod batches;
mod calls;
mod demand;
mod driver;
mod executor;
mod executors_and_volumes;
mod group;
mod matcher;
mod operator;
#[cfg(feature = "program")]
mod program;
mod restart;
mod rustdoc;
mod state;
mod wait_reason;
