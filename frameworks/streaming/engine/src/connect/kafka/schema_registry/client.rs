//! The HTTP requests to a schema registry.

use std::collections::HashSet;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use hyper::{Method, StatusCode};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use proffer_errors::with_causes;
use proffer_http::pool::{self, LazyTls, RequestError};
use proffer_http::proxy::Proxies;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::Registry;
use crate::connect::ConnectError;
use crate::format::{BinaryFormat, SCHEMA_BYTES_MAX, SchemaDefinition, WriterSchema};

const MEDIA_TYPE: &str = "application/vnd.schemaregistry.v1+json";
const TIMEOUT: Duration = Duration::from_secs(30);
/// The limits for the direct and indirect references of a schema.
const REFERENCES_MAX: usize = 100;
const REFERENCED_BYTES_MAX: usize = 4 * SCHEMA_BYTES_MAX;
/// The length to which the registry's error messages are truncated.
const MESSAGE_CHARS_MAX: usize = 500;
/// The `error_code` for a schema that does not exist.
const SCHEMA_NOT_FOUND: u32 = 40_403;
const PATH_SEGMENT: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');

#[derive(Debug, Clone)]
pub(super) enum RegistryError {
    Unavailable(String),
    /// A wrong URL, login or certificate, or an exceeded limit.
    Permanent(String),
    UnknownId(String),
    /// A sink's schema is invalid, or incompatible with its subject.
    SchemaRejected(String),
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct StoredSchema {
    schema: String,
    schema_type: Option<String>,
    references: Option<Vec<Reference>>,
}

#[derive(Clone, PartialEq, Eq, Hash, Deserialize)]
struct Reference {
    name: String,
    subject: String,
    version: i64,
}

#[derive(Deserialize)]
struct SchemaId {
    id: u32,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ErrorBody {
    error_code: u32,
    message: String,
}

pub(super) struct Client {
    pool: pool::Client,
    url: String,
    authorization: Option<HeaderValue>,
}

impl Client {
    pub(super) fn new(registry: &Registry) -> Result<Client, ConnectError> {
        let mut authorization = None;
        if let Some((user, password)) = &registry.login {
            let login = STANDARD.encode(format!("{user}:{}", password.read()?));
            let header = HeaderValue::try_from(format!("Basic {login}")).expect("base64 is valid in a header");
            authorization.insert(header).set_sensitive(true);
        }
        let tls = registry.tls.clone();
        let tls = LazyTls::new("registry.tls.ca", move || {
            tls.client_config().map_err(|error| with_causes(&error))
        });
        Ok(Client {
            pool: pool::Client::new(Proxies::default(), Some(tls)),
            url: registry.url.clone(),
            authorization,
        })
    }

    /// Fetches a schema with its references, and compiles it.
    pub(super) async fn fetch(&self, id: u32) -> Result<WriterSchema, RegistryError> {
        let main: StoredSchema = self.request(&format!("/schemas/ids/{id}"), None).await?;
        let references = self.resolve(main.references.unwrap_or_default()).await?;
        let schema_type = main.schema_type.as_deref().unwrap_or("AVRO");
        Ok(WriterSchema::compile(schema_type, &main.schema, &references))
    }

    /// Returns the names and texts of all referenced schemas, each after its own references.
    async fn resolve(&self, direct: Vec<Reference>) -> Result<Vec<(String, String)>, RegistryError> {
        let (mut resolved, mut visited, mut bytes) = (Vec::new(), HashSet::new(), 0);
        let mut stack = vec![(None, direct.into_iter())];
        while let Some((parent, references)) = stack.last_mut() {
            let Some(reference) = references.next() else {
                resolved.extend(parent.take());
                stack.pop();
                continue;
            };
            if !visited.insert(reference.clone()) {
                continue;
            }
            let subject = utf8_percent_encode(&reference.subject, PATH_SEGMENT).to_string();
            let path = format!("/subjects/{subject}/versions/{}?deleted=true", reference.version);
            let stored: StoredSchema = self.request(&path, None).await?;
            bytes += stored.schema.len();
            if visited.len() > REFERENCES_MAX || bytes > REFERENCED_BYTES_MAX {
                return Err(RegistryError::Permanent(format!(
                    "the schema's references exceed {REFERENCES_MAX} schemas or {} MiB",
                    REFERENCED_BYTES_MAX >> 20
                )));
            }
            let references = stored.references.unwrap_or_default().into_iter();
            stack.push((Some((reference.name, stored.schema)), references));
        }
        Ok(resolved)
    }

    /// Returns the id of a schema under a subject. If `auto_register` is true, a new schema is added to the subject.
    pub(super) async fn schema_id(
        &self,
        subject: &str,
        schema: &SchemaDefinition,
        auto_register: bool,
    ) -> Result<u32, RegistryError> {
        let subject = utf8_percent_encode(subject, PATH_SEGMENT).to_string();
        let path = format!("/subjects/{subject}{}", if auto_register { "/versions" } else { "" });
        let body = match schema.format {
            BinaryFormat::Avro => json!({"schema": *schema.text}),
            BinaryFormat::Protobuf => json!({"schema": *schema.text, "schemaType": "PROTOBUF"}),
        };
        self.request(&path, Some(body)).await.map(|SchemaId { id }| id)
    }

    /// Sends a POST with `body`, or else a GET.
    async fn request<T: DeserializeOwned>(&self, path: &str, body: Option<Value>) -> Result<T, RegistryError> {
        let is_post = body.is_some();
        let mut request = hyper::Request::builder()
            .uri(format!("{}{path}", self.url))
            .header(ACCEPT, MEDIA_TYPE);
        if is_post {
            request = request.method(Method::POST).header(CONTENT_TYPE, MEDIA_TYPE);
        }
        if let Some(authorization) = &self.authorization {
            request = request.header(AUTHORIZATION, authorization);
        }
        let body = body.map_or_else(Bytes::new, |body| body.to_string().into());
        let request = request.body(Full::new(body));
        let request = request.map_err(|error| RegistryError::Permanent(error.to_string()))?;
        let response = self.pool.send(request, TIMEOUT).await.map_err(|error| match error {
            RequestError::Transient(reason) => RegistryError::Unavailable(reason),
            other => RegistryError::Permanent(other.to_string()),
        })?;
        let status = response.status();
        let body = read_body(response.into_body()).await?;
        if !status.is_success() {
            return Err(classify(status, &body, is_post));
        }
        let invalid =
            |error| RegistryError::Unavailable(format!("the response is not from a schema registry: {error}"));
        serde_json::from_slice(&body).map_err(invalid)
    }
}

async fn read_body(body: hyper::body::Incoming) -> Result<Bytes, RegistryError> {
    match tokio::time::timeout(TIMEOUT, Limited::new(body, SCHEMA_BYTES_MAX).collect()).await {
        Ok(Ok(body)) => Ok(body.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => Err(RegistryError::Permanent(format!(
            "the response is larger than {} MiB",
            SCHEMA_BYTES_MAX >> 20
        ))),
        Ok(Err(error)) => Err(RegistryError::Unavailable(format!(
            "failed to read the response: {error}"
        ))),
        Err(_) => Err(RegistryError::Unavailable("the response timed out".to_owned())),
    }
}

fn classify(status: StatusCode, body: &[u8], is_post: bool) -> RegistryError {
    let body: ErrorBody = serde_json::from_slice(body).unwrap_or_default();
    let message: String = body.message.chars().take(MESSAGE_CHARS_MAX).collect();
    let reason = match message.is_empty() {
        true => format!("it returned {status}"),
        false => format!("it returned {status}: {message}"),
    };
    match status.as_u16() {
        401 | 403 => RegistryError::Permanent(format!("{reason}; check registry.user and its password")),
        404 if !is_post && body.error_code == SCHEMA_NOT_FOUND => RegistryError::UnknownId(format!(
            "{reason}; check the URL, or set registry.unknown_id = 'reject' to make such records dead letters"
        )),
        409 | 422 if is_post => RegistryError::SchemaRejected(reason),
        408 | 429 | 500.. => RegistryError::Unavailable(reason),
        _ => RegistryError::Permanent(reason),
    }
}
