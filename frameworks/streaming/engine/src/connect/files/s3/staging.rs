//! The two-phase commit of objects. An object is staged under a key outside the sink's prefix. The commit copies the
//! object to its final key, which is atomic and idempotent, and then deletes the staged object.
//!
//! Incomplete multipart uploads would need no copy, but are not safe: MinIO destroys an upload if the client
//! disconnects during the request that completes it.

use bytes::Bytes;
use object_store::Error::NotFound;
use object_store::aws::AmazonS3;
use object_store::list::PaginatedListStore as _;
use object_store::path::Path;
use object_store::{ObjectStore as _, ObjectStoreExt as _};

use super::task::Retrier;
use crate::state::codec::{Reader, put_bytes};

const HANDLE_VERSION: u8 = 1;

#[derive(Debug, Clone)]
pub(super) struct StagedObject {
    pub(super) staging_key: Path,
    pub(super) final_key: Path,
}

/// The objects that one worker staged between two snapshots. The later snapshot stores this list for the commit.
#[derive(Debug)]
pub(super) struct CommitHandle {
    pub(super) attempt: u64,
    pub(super) bucket: String,
    pub(super) objects: Vec<StagedObject>,
}

impl CommitHandle {
    /// Encodes the version, the attempt and the bucket, and then the two keys of each object.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![HANDLE_VERSION];
        bytes.extend(self.attempt.to_le_bytes());
        put_bytes(&mut bytes, self.bucket.as_bytes());
        for object in &self.objects {
            put_bytes(&mut bytes, object.staging_key.as_ref().as_bytes());
            put_bytes(&mut bytes, object.final_key.as_ref().as_bytes());
        }
        bytes
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<CommitHandle> {
        let text = |reader: &mut Reader<'_>| String::from_utf8(reader.bytes()?.to_vec()).ok();
        let mut reader = Reader(bytes.strip_prefix(&[HANDLE_VERSION])?);
        let mut handle = CommitHandle {
            attempt: reader.u64()?,
            bucket: text(&mut reader)?,
            objects: Vec::new(),
        };
        while !reader.is_empty() {
            handle.objects.push(StagedObject {
                staging_key: Path::parse(text(&mut reader)?).ok()?,
                final_key: Path::parse(text(&mut reader)?).ok()?,
            });
        }
        Some(handle)
    }
}

/// The staging operations on one bucket. Each is retried until it succeeds.
#[derive(Debug, Clone)]
pub(super) struct Stager {
    pub(super) client: AmazonS3,
    pub(super) bucket: String,
}

impl Stager {
    fn url(&self, key: &Path) -> String {
        format!("s3://{}/{key}", self.bucket)
    }

    pub(super) async fn stage(&self, key: &Path, bytes: Bytes, retrier: &Retrier) {
        let action = format!("upload {}", self.url(key));
        retrier
            .run(&action, || self.client.put(key, bytes.clone().into()))
            .await;
    }

    /// Publishes an object. Idempotent: it may be published already, and even removed by a consumer.
    pub(super) async fn publish(&self, object: StagedObject, retrier: &Retrier) {
        let action = format!("publish {}", self.url(&object.final_key));
        if retrier.run(&action, || self.copy(&object)).await {
            self.delete(&object.staging_key, retrier).await;
        }
    }

    /// Returns false if the staged object no longer exists, because an earlier commit has deleted it.
    async fn copy(&self, object: &StagedObject) -> object_store::Result<bool> {
        let StagedObject { staging_key, final_key } = object;
        let error = match self.client.copy(staging_key, final_key).await {
            Err(error) if !is_transport_error(&error) => error,
            copied => return copied.map(|()| true),
        };
        // The status does not show whether the object is gone. SeaweedFS responds with 400 then, and a missing bucket
        // or a misrouted request also yields 404.
        let listing = self
            .client
            .list_paginated(Some(staging_key.as_ref()), Default::default());
        if !listing.await.is_ok_and(|listing| listing.result.objects.is_empty()) {
            return Err(error);
        }
        if let Err(NotFound { .. }) = self.client.head(final_key).await {
            tracing::warn!(
                url = self.url(final_key),
                "an output object that the sink committed is missing from the bucket"
            );
        }
        Ok(false)
    }

    /// Deletes the objects in `directory` whose names `is_stale` selects.
    pub(super) async fn sweep(&self, directory: &Path, is_stale: impl Fn(&str) -> bool, retrier: &Retrier) {
        let action = format!("list {}", self.url(directory));
        let listing = retrier.run(&action, || self.client.list_with_delimiter(Some(directory)));
        for object in listing.await.objects {
            if object.location.filename().is_some_and(&is_stale) {
                self.delete(&object.location, retrier).await;
            }
        }
    }

    async fn delete(&self, key: &Path, retrier: &Retrier) {
        let delete = || async {
            match self.client.delete(key).await {
                Err(NotFound { .. }) => Ok(()),
                deleted => deleted,
            }
        };
        retrier.run(&format!("delete {}", self.url(key)), delete).await;
    }
}

/// Returns true if the store did not respond, so that another request would only delay the report.
fn is_transport_error(error: &object_store::Error) -> bool {
    let mut causes = std::iter::successors(Some(error as &dyn std::error::Error), |error| error.source());
    causes.any(<dyn std::error::Error>::is::<reqwest::Error>)
}
