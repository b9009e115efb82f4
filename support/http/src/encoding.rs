//! Content negotiation between the JSON and protobuf encodings of the v1 API.

use bytes::Bytes;
use http::{HeaderMap, StatusCode, header};
use proffer_proto::compiled::Compiled;

use crate::HttpError;

/// A message encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Encoding {
    /// JSON, with the mapping of the v1 API.
    Json,
    /// Protobuf.
    Protobuf,
}

impl Encoding {
    /// Returns the encoding of a media type. Parameters are ignored.
    pub fn named(media_type: &str) -> Option<Self> {
        let name = media_type.split(';').next().unwrap_or_default().trim();
        let is = |encoding: &Self| name.eq_ignore_ascii_case(encoding.media_type());
        [Self::Json, Self::Protobuf].into_iter().find(is)
    }

    /// Returns the encoding of a request body.
    ///
    /// # Errors
    /// 400 without `Content-Type`, 415 for any other media type.
    pub fn from_content_type(headers: &HeaderMap) -> Result<Self, HttpError> {
        const ACCEPTED: &str = "send `Content-Type: application/json` or `Content-Type: application/x-protobuf`";
        let Some(header_value) = headers.get(header::CONTENT_TYPE) else {
            let text = format!("the request has no `Content-Type`; {ACCEPTED}");
            return Err(HttpError::new(StatusCode::BAD_REQUEST, text));
        };
        header_value.to_str().ok().and_then(Self::named).ok_or_else(|| {
            let header_value = String::from_utf8_lossy(header_value.as_bytes()).into_owned();
            let text = format!("unsupported content type {header_value:?}; {ACCEPTED}");
            HttpError::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, text)
        })
    }

    /// Chooses the response encoding from `Accept`. JSON is preferred, and is the default.
    ///
    /// # Errors
    /// 406 if the client accepts neither.
    pub fn from_accept(headers: &HeaderMap) -> Result<Self, HttpError> {
        let mut header_value = headers.get_all(header::ACCEPT).iter().peekable();
        if header_value.peek().is_none() {
            return Ok(Self::Json);
        }
        let ranges: Vec<MediaRange> = header_value
            .filter_map(|value| value.to_str().ok())
            .flat_map(|value| value.split(','))
            .filter_map(MediaRange::read)
            .collect();
        let accepted = [Self::Json, Self::Protobuf]
            .into_iter()
            .find(|encoding| MediaRange::accept(&ranges, encoding.media_type()));
        accepted.ok_or_else(|| {
            let text = "`Accept` must allow `application/json` or `application/x-protobuf`";
            HttpError::new(StatusCode::NOT_ACCEPTABLE, text)
        })
    }

    /// Returns the media type.
    pub fn media_type(self) -> &'static str {
        match self {
            Self::Json => "application/json",
            Self::Protobuf => "application/x-protobuf",
        }
    }

    /// Decodes a message, and checks its required fields.
    ///
    /// # Errors
    /// 400 with the path of the invalid field.
    pub fn decode<M: Compiled>(self, body: Bytes) -> Result<M, HttpError> {
        let message = match self {
            Self::Json => M::decode_json(&body),
            Self::Protobuf => M::decode_checked(&body),
        };
        message.map_err(|rejection| HttpError::new(StatusCode::BAD_REQUEST, rejection.to_string()))
    }

    /// Encodes a message.
    pub fn encode<M: Compiled>(self, message: &M) -> Vec<u8> {
        match self {
            Self::Json => message.encoded_as_json(),
            Self::Protobuf => message.encoded(),
        }
    }
}

/// One entry of an `Accept` header.
struct MediaRange {
    name: String,
    is_excluded: bool,
}

impl MediaRange {
    fn read(text: &str) -> Option<Self> {
        let mut parts = text.split(';').map(str::trim);
        let name = parts.next().filter(|name| !name.is_empty())?.to_ascii_lowercase();
        let quality = parts.find_map(|part| part.strip_prefix("q=").or_else(|| part.strip_prefix("Q=")));
        let is_excluded = quality.is_some_and(|quality| quality.trim().parse() == Ok(0.0));
        Some(Self { name, is_excluded })
    }

    /// The most specific entry wins.
    fn accept(ranges: &[Self], media_type: &str) -> bool {
        let best_match = [media_type, "application/*", "*/*"]
            .into_iter()
            .find_map(|name| ranges.iter().find(|range| range.name == name));
        best_match.is_some_and(|range| !range.is_excluded)
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn headers(name: header::HeaderName, value: &'static str) -> HeaderMap {
        HeaderMap::from_iter([(name, HeaderValue::from_static(value))])
    }

    #[test]
    fn the_accept_header_chooses() {
        let answer = |value| Encoding::from_accept(&headers(header::ACCEPT, value)).map_err(|refusal| refusal.status);
        assert_eq!(Encoding::from_accept(&HeaderMap::new()), Ok(Encoding::Json));
        assert_eq!(answer("application/json"), Ok(Encoding::Json));
        assert_eq!(answer("application/x-protobuf"), Ok(Encoding::Protobuf));
        assert_eq!(answer("application/x-protobuf, Application/JSON"), Ok(Encoding::Json));
        assert_eq!(answer("*/*"), Ok(Encoding::Json));
        assert_eq!(answer("application/*;q=0.8"), Ok(Encoding::Json));
        assert_eq!(answer("application/json;q=0, */*"), Ok(Encoding::Protobuf));
        assert_eq!(answer("text/html"), Err(StatusCode::NOT_ACCEPTABLE));
    }

    #[test]
    fn the_content_type_must_be_one_of_two() {
        let body = |value| {
            Encoding::from_content_type(&headers(header::CONTENT_TYPE, value)).map_err(|refusal| refusal.status)
        };
        assert_eq!(body("application/json"), Ok(Encoding::Json));
        assert_eq!(body("application/json; charset=utf-8"), Ok(Encoding::Json));
        assert_eq!(body("application/x-protobuf"), Ok(Encoding::Protobuf));
        assert_eq!(body("text/plain"), Err(StatusCode::UNSUPPORTED_MEDIA_TYPE));
        let absent = Encoding::from_content_type(&HeaderMap::new()).map_err(|refusal| refusal.status);
        assert_eq!(absent, Err(StatusCode::BAD_REQUEST));
    }
}
