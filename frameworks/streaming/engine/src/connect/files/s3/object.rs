//! One version of an S3 object: its name as a *split* (a unit of a source's input), and random access to its bytes by
//! range requests.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use object_store::aws::AmazonS3;
use object_store::path::Path;
use object_store::{GetOptions, ObjectStore as _};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::super::random_access::RandomAccess;
use super::task::Retrier;
use crate::connect::network::Background;

/// The bounds on the size of a range request. The size doubles while reads are sequential.
const RANGE_BYTES_MIN: u64 = 256 << 10;
const RANGE_BYTES_MAX: u64 = 8 << 20;
const CACHE_BYTES_MAX: u64 = 32 << 20;

/// Identifies the content of an object. An object that is overwritten with other content is a new split.
#[derive(Debug, Clone)]
pub(super) struct ObjectId {
    pub(super) bucket: String,
    pub(super) key: Path,
    pub(super) size: u64,
    /// Empty if the store has no ETags.
    pub(super) e_tag: String,
}

impl ObjectId {
    pub(super) fn url(&self) -> String {
        format!("s3://{}/{}", self.bucket, self.key)
    }

    /// The name of the split, which snapshots store: `s3://BUCKET/KEY//v1 SIZE ETAG`. No key contains `//`.
    pub(super) fn split_name(&self) -> String {
        format!("{}//v1 {} {}", self.url(), self.size, self.e_tag)
    }

    pub(super) fn parse(split: &str) -> Option<ObjectId> {
        let (path, version) = split.strip_prefix("s3://")?.split_once("//v1 ")?;
        let ((bucket, key), (size, e_tag)) = (path.split_once('/')?, version.split_once(' ')?);
        Some(ObjectId {
            bucket: bucket.to_owned(),
            key: Path::parse(key).ok()?,
            size: size.parse().ok()?,
            e_tag: e_tag.to_owned(),
        })
    }
}

/// Reads an object. A read blocks until the store has answered, and fails only when it is cancelled.
#[derive(Debug)]
pub(super) struct ObjectReader {
    pub(super) id: ObjectId,
    pub(super) client: AmazonS3,
    pub(super) background: Arc<Background>,
    pub(super) retrier: Retrier,
    pub(super) cancelled: Arc<Notify>,
    /// The fetched ranges with their offsets, least recently used first. Each Parquet column reads a range of its own.
    pub(super) cache: Mutex<VecDeque<(u64, Bytes)>>,
}

impl ObjectReader {
    fn fetch(&self, range: Range<u64>) -> io::Result<Bytes> {
        let options = GetOptions {
            if_match: Some(self.id.e_tag.clone()).filter(|e_tag| !e_tag.is_empty()),
            range: Some(range.clone().into()),
            ..GetOptions::default()
        };
        let get = || async {
            let bytes = self
                .client
                .get_opts(&self.id.key, options.clone())
                .await?
                .bytes()
                .await?;
            match bytes.len() as u64 == range.end - range.start {
                true => Ok(bytes),
                false => Err(object_store::Error::Generic {
                    store: "S3",
                    source: "the object is shorter than its listed size".into(),
                }),
            }
        };
        let action = format!("read {}", self.id.url());
        self.background.handle().block_on(async {
            tokio::select! {
                bytes = self.retrier.run(&action, get) => Ok(bytes),
                () = self.cancelled.notified() => Err(io::Error::other("the read was cancelled")),
            }
        })
    }

    /// Fetches a range that contains `offset`, and evicts cached ranges until the new one fits. A cached range that
    /// ends at `offset` is always evicted.
    fn load(&self, cache: &mut VecDeque<(u64, Bytes)>, offset: u64) -> io::Result<(u64, Bytes)> {
        let fair_share = CACHE_BYTES_MAX / cache.len().max(1) as u64;
        let previous = cache
            .iter()
            .position(|(start, bytes)| start + bytes.len() as u64 == offset);
        let previous = previous.and_then(|index| cache.remove(index));
        let length = previous.map_or(0, |(_, bytes)| bytes.len() as u64 * 2);
        let length = length.min(fair_share).clamp(RANGE_BYTES_MIN, RANGE_BYTES_MAX);
        // A read near the end also fetches what precedes it: a Parquet footer, or all of a small object.
        let start = offset.min(self.id.size.saturating_sub(RANGE_BYTES_MIN));
        while cache.iter().map(|(_, bytes)| bytes.len() as u64).sum::<u64>() + length > CACHE_BYTES_MAX {
            cache.pop_front();
        }
        Ok((start, self.fetch(start..self.id.size.min(start + length))?))
    }
}

impl RandomAccess for ObjectReader {
    fn size(&self) -> io::Result<u64> {
        Ok(self.id.size)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        if offset >= self.id.size {
            return Ok(0);
        }
        let mut cache = self.cache.lock();
        let contains = |(start, bytes): &(u64, Bytes)| (*start..start + bytes.len() as u64).contains(&offset);
        let cached = cache.iter().rposition(contains).and_then(|index| cache.remove(index));
        let (start, bytes) = cached.map_or_else(|| self.load(&mut cache, offset), Ok)?;
        let read = io::Read::read(&mut &bytes[(offset - start) as usize..], buffer);
        cache.push_back((start, bytes));
        read
    }
}
