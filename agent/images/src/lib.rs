//! Container images: turns what is in a registry, an archive or a directory into directories that overlayfs stacks.
//!
//! ```text
//! name ─▶ source (registry, archive) ─▶ manifest and configuration ─▶ layers, in parallel:
//!         download ─▶ SHA-256 ─▶ decompress ─▶ SHA-256 ─▶ files of one layer
//! ```
//!
//! [`Store`] is the entry: it gives an [`Image`] for its [`Name`], from the disk if it is there. Nothing here knows
//! containers. The agent's fetcher also uses [`transport`], [`checksum`], [`compression`] and [`tar`].

mod aci;
pub mod checksum;
pub mod compression;
mod config;
#[cfg(test)]
#[path = "../../../tests/imports.rs"]
mod imports;
mod layer;
mod local;
mod login;
mod manifest;
mod name;
mod progress;
mod pull;
mod registry;
mod shelf;
mod space;
mod stack;
mod store;
pub mod tar;
#[cfg(test)]
mod tests;
pub mod transport;
mod upper;

pub use config::Config;
pub use layer::Ids;
pub use manifest::architecture;
pub use name::Name;
pub use shelf::Image;
pub use store::{Figures, Order, Pulled, Reclaim, Settings, Source, Store};
pub use upper::{NAMES, Place, Upper};
