//! The master's web UI, and the health findings that it shares with `proffer status`. This crate does no I/O.
//!
//! ```text
//! operator API responses --model_builder--> Model --findings, pages--> components --templates--> HTML
//! ```
//!
//! [`site::reply`] renders a page. The master fetches the data, serves the pages and streams their updates.

pub mod actions;
mod agent_map;
pub mod assets;
pub mod chart;
pub mod components;
pub mod condition_tracker;
pub mod dataflow;
pub mod explain;
pub mod external_links;
pub mod findings;
pub mod history;
#[cfg(test)]
#[path = "../../../tests/imports.rs"]
mod imports;
pub mod links;
pub mod live;
pub mod model;
pub mod model_builder;
pub mod output;
mod pages;
mod pagination;
pub mod query;
pub mod roles;
pub mod route;
#[cfg(any(test, feature = "sample"))]
pub mod sample;
pub mod site;
mod state_labels;
pub mod task_source;
pub mod text;
pub mod usage;
pub mod viewer;

pub use model::Model;
pub use pages::Extras;
