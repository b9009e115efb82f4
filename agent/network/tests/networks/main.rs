//! Network tests. Each runs in a network namespace that simulates a host, so this machine's network is never touched.

mod default_network;
mod firewalls;
mod host;
mod inheritance;
mod log;
mod obstacles;
mod packages;
mod plugins;
mod recovery;
