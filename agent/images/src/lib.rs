//! Container images: pulls them from a registry, an archive or a directory, and unpacks them into overlayfs layers.
//!
//! ```text
//! name ─▶ source (registry, archive) ─▶ manifest and configuration ─▶ layers, in parallel:
//!         download ─▶ SHA-256 ─▶ decompress ─▶ SHA-256 ─▶ files of one layer
//! ```
//!
//! [`Store`] is the entry point: it returns the [`Image`] for a [`Name`], from the cache if possible. This crate knows
//! nothing about containers. The agent's fetcher also uses [`transport`], [`checksum`], [`compression`] and [`tar`].

mod aci;
mod cache;
pub mod checksum;
pub mod compression;
mod config;
mod credentials;
mod eviction;
#[cfg(fuzzing)]
pub mod fuzzing;
#[cfg(test)]
#[path = "../../../tests/imports.rs"]
mod imports;
mod layer;
mod layer_stack;
mod local;
mod manifest;
mod name;
mod progress;
mod pull;
mod registry;
mod store;
pub mod tar;
#[cfg(test)]
mod tests;
pub mod transport;
mod writable_layer;

pub use cache::Image;
pub use config::Config;
pub use layer::IdRange;
pub use manifest::architecture;
pub use name::Name;
pub use store::{ImageRequest, Pulled, Reclaim, Settings, Source, Store, StoreMetrics};
pub use writable_layer::{MountPoint, NAME_RESOLUTION_FILES, WritableLayer};
