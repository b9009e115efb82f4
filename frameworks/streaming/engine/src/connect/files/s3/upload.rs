//! Multipart uploads as a two-phase commit. An object is staged as an incomplete upload with one part, which is durable
//! but appears in no listing of objects. Completing the upload publishes the object atomically.

use std::time::Duration;

use bytes::Bytes;
use object_store::ObjectStoreExt as _;
use object_store::aws::AmazonS3;
use object_store::client::{HttpClient, HttpRequestBody};
use object_store::multipart::{MultipartStore as _, PartId};
use object_store::path::Path;
use object_store::signer::{Method, SignedUrlOptions, Signer as _};
use serde::Deserialize;

use super::task::Retries;
use crate::connect::BoxError;
use crate::state::codec::{Reader, put_bytes};

const HANDLE_VERSION: u8 = 1;
const SIGNATURE_LIFETIME: Duration = Duration::from_secs(900);

/// A staged object.
#[derive(Debug, Clone)]
pub(super) struct Upload {
    key: Path,
    id: String,
    /// The store's identifier of the only part.
    part: String,
}

/// The objects that one worker staged in one epoch.
#[derive(Debug)]
pub(super) struct CommitHandle {
    pub(super) attempt: u64,
    pub(super) bucket: String,
    pub(super) uploads: Vec<Upload>,
}

impl CommitHandle {
    /// Encodes the version, the attempt and the bucket, and then the key, upload id and part id of each upload.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![HANDLE_VERSION];
        bytes.extend(self.attempt.to_le_bytes());
        put_bytes(&mut bytes, self.bucket.as_bytes());
        for Upload { key, id, part } in &self.uploads {
            for text in [key.as_ref(), id.as_str(), part.as_str()] {
                put_bytes(&mut bytes, text.as_bytes());
            }
        }
        bytes
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<CommitHandle> {
        let text = |reader: &mut Reader<'_>| String::from_utf8(reader.bytes()?.to_vec()).ok();
        let mut reader = Reader(bytes.strip_prefix(&[HANDLE_VERSION])?);
        let mut handle = CommitHandle {
            attempt: reader.u64()?,
            bucket: text(&mut reader)?,
            uploads: Vec::new(),
        };
        while !reader.is_empty() {
            handle.uploads.push(Upload {
                key: Path::parse(text(&mut reader)?).ok()?,
                id: text(&mut reader)?,
                part: text(&mut reader)?,
            });
        }
        Some(handle)
    }
}

/// A page of the response to `ListMultipartUploads`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct UploadPage {
    upload: Vec<ListedUpload>,
    is_truncated: bool,
    next_key_marker: String,
    next_upload_id_marker: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListedUpload {
    key: String,
    upload_id: String,
}

/// The upload operations on one bucket. Each is retried until it succeeds.
#[derive(Debug, Clone)]
pub(super) struct Uploader {
    pub(super) client: AmazonS3,
    pub(super) bucket: String,
}

impl Uploader {
    fn url(&self, key: &Path) -> String {
        format!("s3://{}/{key}", self.bucket)
    }

    pub(super) async fn stage(&self, key: Path, bytes: Bytes, retries: &Retries) -> Upload {
        let action = format!("upload {}", self.url(&key));
        let id = retries.run(&action, || self.client.create_multipart(&key)).await;
        let put_part = || self.client.put_part(&key, &id, 0, bytes.clone().into());
        let part = retries.run(&action, put_part).await.content_id;
        Upload { key, id, part }
    }

    /// Publishes an object, unless it is published already. Returns its URL if neither it nor its upload exists.
    pub(super) async fn complete(&self, upload: Upload, retries: &Retries) -> Option<String> {
        let url = self.url(&upload.key);
        let action = format!("publish {url}");
        let exists = retries.run(&action, || self.try_complete(&upload)).await;
        (!exists).then_some(url)
    }

    async fn try_complete(&self, Upload { key, id, part }: &Upload) -> object_store::Result<bool> {
        use object_store::Error::NotFound;
        let content_id = part.clone();
        let Err(error) = self
            .client
            .complete_multipart(key, id, vec![PartId { content_id }])
            .await
        else {
            return Ok(true);
        };
        // Stores differ in how they answer a repeated completion. Keys are unique, so the object proves the first one.
        match (error, self.client.head(key).await) {
            (_, Ok(_)) => Ok(true),
            (NotFound { .. }, Err(NotFound { .. })) => Ok(false),
            (NotFound { .. }, Err(error)) | (error, Err(_)) => Err(error),
        }
    }

    /// Aborts the uploads below `prefix` whose file names `is_stale` selects.
    pub(super) async fn abort_stale(
        &self,
        http: &HttpClient,
        prefix: &str,
        is_stale: impl Fn(&str) -> bool,
        retries: &Retries,
    ) {
        let action = format!("list the incomplete uploads of s3://{}/{prefix}", self.bucket);
        let mut page = UploadPage::default();
        loop {
            let list = || async {
                let next = self.list_uploads(http, prefix, &page).await;
                next.map_err(|source| object_store::Error::Generic { store: "S3", source })
            };
            let next = retries.run(&action, list).await;
            for upload in &next.upload {
                if let Some(key) = Path::parse(&upload.key)
                    .ok()
                    .filter(|key| key.filename().is_some_and(&is_stale))
                {
                    let action = format!("abort the upload of {}", self.url(&key));
                    retries.run(&action, || self.abort(&key, &upload.upload_id)).await;
                }
            }
            if !next.is_truncated || next.upload.is_empty() {
                return;
            }
            page = next;
        }
    }

    async fn abort(&self, key: &Path, id: &String) -> object_store::Result<()> {
        match self.client.abort_multipart(key, id).await {
            Err(object_store::Error::NotFound { .. }) => Ok(()),
            aborted => aborted,
        }
    }

    /// Lists the uploads after those of `previous`. `object_store` lacks this request, but can sign its URL.
    async fn list_uploads(
        &self,
        http: &HttpClient,
        prefix: &str,
        previous: &UploadPage,
    ) -> Result<UploadPage, BoxError> {
        let parameters = [
            ("prefix", prefix),
            ("key-marker", &previous.next_key_marker),
            ("upload-id-marker", &previous.next_upload_id_marker),
        ];
        let parameters = parameters.into_iter().filter(|(_, value)| !value.is_empty());
        let query = SignedUrlOptions::new().with_query(parameters.chain([("uploads", "")]));
        let root = Path::default();
        let url = self
            .client
            .signed_url_opts(Method::GET, &root, SIGNATURE_LIFETIME, &query);
        let request = hyper::Request::get(url.await?.as_str()).body(HttpRequestBody::empty())?;
        let response = http.execute(request).await?;
        let status = response.status();
        let body = response.into_body().bytes().await?;
        let body = String::from_utf8_lossy(&body);
        match status.is_success() {
            true => Ok(quick_xml::de::from_str(&body)?),
            false => Err(format!("status {status}: {body}").into()),
        }
    }
}
