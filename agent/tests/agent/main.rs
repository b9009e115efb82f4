//! Integration tests of the agent: its process against a fake master, and its containerizer and disk limits in-process.

mod artifacts;
mod cdi;
mod checks;
mod closed;
mod containerizer;
mod disk;
mod executors;
mod full_disk;
mod images;
mod intruder;
mod kills;
mod lifecycle;
mod mesos_http;
mod modules;
mod privacy;
mod recovery;
mod results;
mod sessions;
mod start_and_stop;
mod support;
mod tasks;
mod volumes;
