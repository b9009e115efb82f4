//! Tests of the rendered HTML pages, and checks of their sources.

mod findings;
mod history;
#[path = "../../../../tests/imports.rs"]
mod imports;
mod lists;
mod pages;
mod reasons;
mod sources;
mod workloads;
