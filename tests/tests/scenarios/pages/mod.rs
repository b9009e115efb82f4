//! Browser tests of the web pages, on synthetic and real clusters.
//!
//! Screenshots of all pages are saved in `target/pages` for review.

mod accessibility;
mod axe;
mod batch;
mod confirmations;
mod finished;
mod injection;
mod jobs;
mod lists;
mod live_updates;
mod output;
mod overview;
mod proxy;
mod real;
mod sample;
mod services;
mod stalled;
mod tasks;
mod upgrade;

use proffer_tests::pages::browser;
