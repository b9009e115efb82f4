//! Several teams on one cluster.

mod colleague;
mod default_token;
mod frameworks;
mod history;
mod jobs;
mod leaks;
mod matrix;
mod pages;
mod services;
mod volumes;
