//! Tests of the rendered HTML pages, and checks of their sources.

mod findings;
#[path = "../../../../tests/imports.rs"]
mod imports;
mod lists;
mod pages;
mod reasons;
mod sources;
mod workloads;
