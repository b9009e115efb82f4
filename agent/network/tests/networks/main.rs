//! Networks on hosts of their own: each test has a network namespace that stands for its host, and nothing of this machine's network is
//! touched.

mod default_network;
mod firewalls;
mod host;
mod inheritance;
mod log;
mod obstacles;
mod packages;
mod plugins;
mod recovery;
