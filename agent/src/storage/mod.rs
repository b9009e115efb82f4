//! Storage in the work directory: the checkpoint journal, sandboxes, disk quotas and fetched artifacts.

pub(crate) mod checked_file;
pub mod checkpoint;
pub(crate) mod confined_path;
pub mod disk;
pub(crate) mod fetcher;
pub(crate) mod file_lock;
pub(crate) mod file_modes;
pub mod history;
pub(crate) mod results;
pub(crate) mod sandbox;
pub(crate) mod volume_catalog;
