//! Backups in an S3 bucket.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _};
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{MultipartUpload, ObjectStore, ObjectStoreExt as _, PutPayloadMut, RetryConfig};
use proffer_stream_engine::state::location::StoreLocation;
use proffer_stream_engine::state::s3_client;
use tokio::task::JoinSet;

use super::store::{Chunks, Entry, Pending, Store, Upload};
use crate::exit::Failure;

/// A backup cannot repeat its steps, so it retries a request for longer than a streaming job does.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const PART_BYTES_MIN: u64 = 8 << 20;
const PART_BYTES_MAX: u64 = 512 << 20;
/// Half of the 10,000 parts that S3 accepts.
const EQUAL_PARTS: u64 = 5000;
const PARTS_PER_DOUBLING: u64 = 100;

pub(super) struct Bucket {
    objects: Arc<dyn ObjectStore>,
    expected_bytes: u64,
}

/// A single request for a small file, and otherwise a multipart upload that sends one part while the next fills.
struct ObjectUpload {
    objects: Arc<dyn ObjectStore>,
    path: Path,
    buffer: PutPayloadMut,
    multipart: Option<Box<dyn MultipartUpload>>,
    parts: u64,
    expected_bytes: u64,
    in_flight: JoinSet<object_store::Result<()>>,
}

impl Bucket {
    pub(super) fn open(location: &str, expected_bytes: u64) -> Result<Self, Failure> {
        let Ok(StoreLocation::Bucket { name, prefix }) = location.parse() else {
            return Err(Failure::usage(format!(
                "the location {location:?} is invalid; accepted: s3://BUCKET/PREFIX"
            )));
        };
        let retry = RetryConfig {
            retry_timeout: RETRY_TIMEOUT,
            ..RetryConfig::default()
        };
        let bucket = s3_client::build(s3_client::builder(&name).with_retry(retry));
        let bucket = bucket.map_err(|error| Failure::usage(format!("failed to open {location}: {error}")))?;
        Ok(Self {
            objects: Arc::new(PrefixStore::new(bucket, prefix)),
            expected_bytes,
        })
    }
}

impl Store for Bucket {
    fn directories(&self) -> Pending<'_, Vec<String>> {
        Box::pin(async {
            let prefixes = self.objects.list_with_delimiter(None).await?.common_prefixes;
            Ok(prefixes.iter().filter_map(Path::filename).map(str::to_owned).collect())
        })
    }

    fn list<'a>(&'a self, id: &'a str) -> Pending<'a, Vec<Entry>> {
        Box::pin(async move {
            let objects = self.objects.list_with_delimiter(Some(&id.into())).await?.objects;
            let entries = objects.into_iter().map(|object| Entry {
                name: object.location.filename().unwrap_or_default().to_owned(),
                bytes: object.size,
                modified: object.last_modified.into(),
            });
            Ok(entries.collect())
        })
    }

    fn read<'a>(&'a self, id: &'a str, name: &'a str) -> Pending<'a, Chunks> {
        Box::pin(async move {
            let chunks = self.objects.get(&Path::from_iter([id, name])).await?.into_stream();
            Ok(chunks.map_ok(Vec::from).map_err(io::Error::from).boxed_local())
        })
    }

    fn put<'a>(&'a self, id: &'a str, name: &'a str, content: Vec<u8>) -> Pending<'a, ()> {
        Box::pin(async move {
            self.objects.put(&Path::from_iter([id, name]), content.into()).await?;
            Ok(())
        })
    }

    fn create<'a>(&'a self, id: &'a str, name: &'a str) -> Pending<'a, Box<dyn Upload>> {
        let upload = ObjectUpload {
            objects: Arc::clone(&self.objects),
            path: Path::from_iter([id, name]),
            buffer: PutPayloadMut::new(),
            multipart: None,
            parts: 0,
            expected_bytes: self.expected_bytes,
            in_flight: JoinSet::new(),
        };
        Box::pin(async { Ok(Box::new(upload) as Box<dyn Upload>) })
    }

    fn delete<'a>(&'a self, id: &'a str, name: &'a str) -> Pending<'a, ()> {
        Box::pin(async move {
            match self.objects.delete(&Path::from_iter([id, name])).await {
                Err(object_store::Error::NotFound { .. }) => Ok(()),
                deleted => Ok(deleted?),
            }
        })
    }
}

impl ObjectUpload {
    async fn send_part(&mut self) -> io::Result<()> {
        self.wait_for_part().await?;
        let multipart = match &mut self.multipart {
            Some(multipart) => multipart,
            none => none.insert(self.objects.put_multipart(&self.path).await?),
        };
        let part = std::mem::take(&mut self.buffer).freeze();
        self.in_flight.spawn(multipart.put_part(part));
        self.parts += 1;
        Ok(())
    }

    async fn wait_for_part(&mut self) -> io::Result<()> {
        if let Some(sent) = self.in_flight.join_next().await {
            sent??;
        }
        Ok(())
    }
}

impl Upload for ObjectUpload {
    fn write<'a>(&'a mut self, mut bytes: &'a [u8]) -> Pending<'a, ()> {
        Box::pin(async move {
            loop {
                let room = part_bytes(self.parts, self.expected_bytes) as usize - self.buffer.content_length();
                let (head, rest) = bytes.split_at(room.min(bytes.len()));
                self.buffer.extend_from_slice(head);
                if rest.is_empty() {
                    return Ok(());
                }
                self.send_part().await?;
                bytes = rest;
            }
        })
    }

    fn finish(&mut self) -> Pending<'_, ()> {
        Box::pin(async {
            if self.multipart.is_some() {
                self.send_part().await?;
                self.wait_for_part().await?;
            }
            let whole = std::mem::take(&mut self.buffer).freeze();
            match &mut self.multipart {
                Some(multipart) => multipart.complete().await?,
                None => self.objects.put(&self.path, whole).await?,
            };
            Ok(())
        })
    }

    fn abort(&mut self) -> Pending<'_, ()> {
        Box::pin(async {
            self.in_flight.shutdown().await;
            match &mut self.multipart {
                Some(multipart) => Ok(multipart.abort().await?),
                None => Ok(()),
            }
        })
    }
}

/// Returns the size of a part. Some stores, such as Cloudflare R2, require equal parts, but the size of a file is not
/// known in advance. So the parts grow only once a file is larger than expected.
fn part_bytes(index: u64, expected_bytes: u64) -> u64 {
    let equal = expected_bytes
        .div_ceil(EQUAL_PARTS)
        .clamp(PART_BYTES_MIN, PART_BYTES_MAX);
    let doublings = index.saturating_sub(EQUAL_PARTS) / PARTS_PER_DOUBLING;
    equal
        .saturating_mul(2_u64.saturating_pow(doublings as u32))
        .min(PART_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_of_the_expected_size_has_equal_parts_and_any_upload_holds_two_tebibytes() {
        for expected in [0, 9 << 30, 500 << 30, 4 << 40] {
            let parts = Vec::from_iter((0..10_000).map(|index| part_bytes(index, expected)));
            let equal = parts.iter().take_while(|bytes| **bytes == parts[0]);
            assert!(equal.sum::<u64>() > expected);
            assert!(parts.iter().sum::<u64>() > 2 << 40);
        }
    }
}
