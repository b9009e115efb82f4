//! The web pages of a master, and the findings that they and `proffer status` show. Nothing here does I/O.
//!
//! ```text
//! answers of the operator API --reading--> Model --findings--> sentences --pages--> parts --templates--> HTML
//! ```
//!
//! [`site::reply`] answers a request. The master asks for the answers, serves the pages and keeps them up to date.

pub mod assets;
pub mod chart;
pub mod deeds;
pub mod elsewhere;
pub mod findings;
pub mod flow;
pub mod links;
mod list;
pub mod live;
mod map;
pub mod model;
mod pages;
pub mod parts;
pub mod place;
pub mod query;
pub mod reader;
pub mod reading;
pub mod roles;
#[cfg(any(test, feature = "sample"))]
pub mod sample;
pub mod site;
pub mod task_source;
pub mod text;
pub mod usage;
pub mod watch;
pub mod why;
mod words;

pub use model::Model;
pub use pages::Extras;
