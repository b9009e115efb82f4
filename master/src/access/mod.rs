//! Who belongs to the cluster: its key, and the machines that join with a token.

pub mod administrator;
pub mod audit;
pub mod book;
pub mod join;
pub mod key_files;
pub mod keys;
pub mod page_codes;
pub mod passes;
pub mod reminder;
pub mod resealing;
pub mod rotation;
pub mod session;
pub mod strangers;
pub mod tasks;
pub mod welcome;
