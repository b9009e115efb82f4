//! The operations that backups need from a directory or a bucket.

use std::io;
use std::time::SystemTime;

use futures_util::future::LocalBoxFuture;
use futures_util::stream::LocalBoxStream;

pub(super) type Pending<'a, T> = LocalBoxFuture<'a, io::Result<T>>;
pub(super) type Chunks = LocalBoxStream<'static, io::Result<Vec<u8>>>;

/// A file in the directory of a backup.
pub(super) struct Entry {
    pub(super) name: String,
    pub(super) bytes: u64,
    pub(super) modified: SystemTime,
}

/// Storage with a directory for each backup. Everything that it has written is durable.
pub(super) trait Store {
    fn directories(&self) -> Pending<'_, Vec<String>>;
    fn list<'a>(&'a self, id: &'a str) -> Pending<'a, Vec<Entry>>;
    fn read<'a>(&'a self, id: &'a str, name: &'a str) -> Pending<'a, Chunks>;
    /// Creates or replaces a small file atomically.
    fn put<'a>(&'a self, id: &'a str, name: &'a str, content: Vec<u8>) -> Pending<'a, ()>;
    fn create<'a>(&'a self, id: &'a str, name: &'a str) -> Pending<'a, Box<dyn Upload>>;
    /// Deletes a file if it exists, and with the last one the directory.
    fn delete<'a>(&'a self, id: &'a str, name: &'a str) -> Pending<'a, ()>;
}

/// A file that is being written.
pub(super) trait Upload {
    fn write<'a>(&'a mut self, bytes: &'a [u8]) -> Pending<'a, ()>;
    fn finish(&mut self) -> Pending<'_, ()>;
    /// Releases what [`Store::delete`] would not.
    fn abort(&mut self) -> Pending<'_, ()>;
}
