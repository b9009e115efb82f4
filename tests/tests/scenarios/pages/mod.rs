//! The web pages in a real browser: on a made-up cluster, and on real ones.
//!
//! Screenshots of all pages are kept in `target/pages`, for people to look at.

mod axe;
mod changes;
mod jobs;
mod lists;
mod output;
mod overview;
mod proxy;
mod questions;
mod readers;
mod real;
mod sample;
mod services;
mod stalled;
mod tasks;
mod upgrade;
mod users_text;

use proffer_tests::pages::browser;
