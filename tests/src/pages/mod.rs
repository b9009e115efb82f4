//! Browser tests of the web pages, backed by a synthetic cluster unless a real one is needed.

pub mod browser;
mod readers;
mod synthetic_site;

pub use browser::Browser;
pub use readers::Readers;
pub use synthetic_site::SyntheticSite;
