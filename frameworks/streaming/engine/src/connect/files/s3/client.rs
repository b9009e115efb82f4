//! The address and credentials of an S3 store. Options override the `AWS_*` environment variables.

use std::sync::Arc;

use object_store::aws::{AmazonS3, AmazonS3ConfigKey, AwsCredential};
use object_store::path::Path;
use object_store::{ClientConfigKey, RetryConfig, StaticCredentialProvider};

use crate::connect::secret::Secret;
use crate::connect::{ConnectError, OptionError, Options};
use crate::options::table;
use crate::state::location::StoreLocation;
use crate::state::s3_client;

/// Splits the option `path` into its bucket and its key or prefix.
pub(super) fn parse_path(path: &str) -> Result<(String, Path), OptionError> {
    match path.parse() {
        Ok(StoreLocation::Bucket { name, prefix }) if !name.starts_with('.') => Ok((name, prefix)),
        _ => Err(OptionError::new(
            "path",
            "s3://BUCKET/PREFIX, without credentials and without empty, `.` or `..` components",
        )),
    }
}

#[derive(Debug)]
pub(super) struct ClientConfig {
    endpoint: Option<reqwest::Url>,
    region: Option<String>,
    /// The access key id, and the secret access key.
    keys: Option<(Secret, Secret)>,
}

impl ClientConfig {
    pub(super) fn parse(options: &mut Options) -> Result<ClientConfig, OptionError> {
        let endpoint: Option<reqwest::Url> = options.optional(table::s3::ENDPOINT)?;
        if !endpoint.iter().all(is_endpoint) {
            return Err(table::s3::ENDPOINT.invalid());
        }
        let region: Option<String> = options.optional(table::s3::REGION)?;
        let is_name = |name: &String| {
            name.bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        };
        if !region.iter().all(is_name) {
            return Err(table::s3::REGION.invalid());
        }
        let id = Secret::parse(options, table::s3::ACCESS_KEY_ID)?;
        let secret = Secret::parse(options, table::s3::SECRET_ACCESS_KEY)?;
        if id.is_some() != secret.is_some() {
            let expected = "both s3.access_key_id and s3.secret_access_key, or neither";
            return Err(OptionError::new("s3.secret_access_key", expected));
        }
        Ok(ClientConfig {
            endpoint,
            region,
            keys: id.zip(secret),
        })
    }

    /// Creates the client of a bucket. Reads the credentials, but sends no request.
    pub(super) fn client(&self, bucket: &str) -> Result<AmazonS3, ConnectError> {
        // Few retries, so that a failure is reported early. The caller retries without a limit.
        let retry = RetryConfig {
            max_retries: 2,
            retry_timeout: s3_client::RETRY_TIMEOUT,
            ..RetryConfig::default()
        };
        let mut builder = s3_client::builder(bucket).with_retry(retry);
        if let Some(endpoint) = &self.endpoint {
            builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, endpoint.as_str());
            if endpoint.scheme() == "http" {
                builder = builder.with_config(AmazonS3ConfigKey::Client(ClientConfigKey::AllowHttp), "true");
            }
        }
        if let Some(region) = &self.region {
            builder = builder.with_region(region);
        }
        if let Some((id, secret)) = &self.keys {
            let credential = AwsCredential {
                key_id: id.read()?,
                secret_key: secret.read()?,
                token: None,
            };
            // The id is sent in a header.
            if !credential.key_id.bytes().all(|byte| byte.is_ascii_graphic()) {
                return Err(ConnectError::permanent_msg("s3.access_key_id is not printable ASCII"));
            }
            builder = builder.with_credentials(Arc::new(StaticCredentialProvider::new(credential)));
        }
        let client = s3_client::build(builder);
        client.map_err(|error| ConnectError::permanent("invalid S3 configuration", error.to_string()))
    }
}

fn is_endpoint(url: &reqwest::Url) -> bool {
    let has_extras = url.authority().contains('@') || url.query().is_some() || url.fragment().is_some();
    matches!(url.scheme(), "http" | "https") && !has_extras && url.as_str().parse::<hyper::Uri>().is_ok()
}
