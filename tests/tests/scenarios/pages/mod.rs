//! The web pages in a real browser: on a made-up cluster, and on real ones.
//!
//! Screenshots of all pages are kept in `target/pages`, for people to look at.

mod axe;
mod changes;
mod output;
mod proxy;
mod readers;
mod real;
mod sample;
mod services;
mod stalled;
mod tasks;

use proffer_tests::pages::browser;
