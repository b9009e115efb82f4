//! Tests of the agent process against a scripted master.

mod artifacts;
mod cdi;
mod checks;
mod closed;
mod executors;
mod full_disk;
mod images;
mod intruder;
mod lifecycle;
mod mesos_http;
mod modules;
mod privacy;
mod recovery;
mod sessions;
mod start_and_stop;
#[path = "../support/mod.rs"]
mod support;
mod tasks;
mod volumes;
