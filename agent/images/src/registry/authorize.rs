//! Registry authentication: basic authentication, or a bearer token from the token server. See
//! `spec/auth/token.md` and `spec/auth/oauth.md` in the CNCF Distribution project.

use http::header::{self, HeaderMap, HeaderValue};
use http::{Method, StatusCode};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;

use super::challenge::Challenge;
use super::{Registry, RegistryError, SHORT_BODY_BYTES_MAX};
use crate::credentials::Login;
use crate::transport;

/// The characters that are percent-encoded in a query or a form (RFC 3986, section 2.1).
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~')
    .remove(b'/')
    .remove(b':');

#[derive(Deserialize)]
struct Token {
    token: Option<String>,
    access_token: Option<String>,
}

/// The `Authorization` header for a registry.
#[derive(Debug, Clone)]
pub(super) struct Authorization {
    pub(super) header: HeaderValue,
    /// The login with which the header was obtained. `None` for an anonymous token.
    pub(super) login: Option<Login>,
}

impl Registry {
    /// Builds the `Authorization` header that a `WWW-Authenticate` challenge asks for. The challenge must come from the
    /// registry itself, not from a server that it redirected to. Does not retry.
    pub(super) async fn authorize(&self, challenge: Challenge) -> Result<Authorization, RegistryError> {
        let login = self.credentials.login().await.map_err(RegistryError::Helper)?;
        let value = match challenge {
            Challenge::Basic => login.as_ref().and_then(Login::basic),
            Challenge::Bearer { realm, service, scope } => {
                let scope = scope.unwrap_or_else(|| format!("repository:{}:pull", self.repository));
                let service = service.map(|service| format!("service={}&", utf8_percent_encode(&service, ESCAPED)));
                let parameters = format!(
                    "{}scope={}",
                    service.unwrap_or_default(),
                    utf8_percent_encode(&scope, ESCAPED)
                );
                let token = self.token(&realm, &parameters, login.as_ref()).await?;
                token.map(|token| format!("Bearer {token}"))
            }
        };
        let header = HeaderValue::try_from(value.ok_or_else(|| denied(login.as_ref()))?);
        let mut header =
            header.map_err(|_| RegistryError::Rejected("returned a token that is not a valid header value".into()))?;
        header.set_sensitive(true);
        Ok(Authorization { header, login })
    }

    /// Requests a bearer token. Returns `None` if the token server rejects the login.
    async fn token(
        &self,
        realm: &str,
        parameters: &str,
        login: Option<&Login>,
    ) -> Result<Option<String>, RegistryError> {
        let token_error =
            |problem: String| RegistryError::Rejected(format!("uses the token server {realm}: {problem}"));
        let url = transport::parse_url(realm).map_err(token_error)?;
        if url.scheme_str() != Some("https") && self.base.lock().starts_with("https:") {
            return Err(token_error("the URL is not https".into()));
        }
        let is_exchange = matches!(login, Some(Login::IdentityToken(_)));
        let reply = if let Some(Login::IdentityToken(token)) = login {
            let token = utf8_percent_encode(token, ESCAPED);
            let form = format!("grant_type=refresh_token&client_id=proffer&{parameters}&refresh_token={token}");
            self.downloader.post(&url, form).await
        } else {
            let separator = if realm.contains('?') { '&' } else { '?' };
            let url = transport::parse_url(&format!("{realm}{separator}{parameters}")).map_err(token_error)?;
            let basic = login.and_then(|login| HeaderValue::try_from(login.basic()?).ok());
            let headers = HeaderMap::from_iter(basic.map(|basic| (header::AUTHORIZATION, basic)));
            let allow_downgrade = false;
            self.downloader
                .request(&Method::GET, &url, &headers, allow_downgrade)
                .await
        };
        let reply = reply.map_err(|error| match error {
            transport::Error::Transient(text) => RegistryError::Unreachable(format!("token server {realm}: {text}")),
            error => error.into(),
        })?;
        RegistryError::check_busy(&reply)?;
        match reply.response.status() {
            status if status.is_success() => {}
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => return Ok(None),
            // `invalid_grant` (RFC 6749, section 5.2).
            StatusCode::BAD_REQUEST if is_exchange => return Ok(None),
            status => return Err(token_error(format!("the token request returned {status}"))),
        }
        let bytes = reply.read_to_end(SHORT_BODY_BYTES_MAX).await?;
        let token: Option<Token> = serde_json::from_slice(&bytes).ok();
        let token = token.and_then(|reply| reply.token.filter(|token| !token.is_empty()).or(reply.access_token));
        token
            .map(Some)
            .ok_or_else(|| token_error("the response contains no token".into()))
    }
}

pub(super) fn denied(login: Option<&Login>) -> RegistryError {
    RegistryError::Denied(login.map(Login::to_string))
}
