//! Messages whose encoding and decoding is compiled here, and not once more in each crate that uses them.

use prost::{DecodeError, Message, Name};

use crate::required::{self, Required};
use crate::{Rejection, json};

/// A message of the gRPC services, of the registry, or of a long list of the operator API.
pub trait Compiled: Message + Name + Default {
    /// As [`Message::encode_to_vec`].
    fn encoded(&self) -> Vec<u8>;

    /// As [`Message::decode`].
    ///
    /// # Errors
    /// The bytes are no such message.
    fn decode_from(bytes: &[u8]) -> Result<Self, DecodeError>;

    /// As [`required::decode`].
    ///
    /// # Errors
    /// A required field is missing, or the bytes are no such message.
    fn decode_checked(bytes: &[u8]) -> Result<Self, Rejection> {
        required::checked(Required::of::<Self>(), bytes, Self::decode_from)
    }

    /// As [`json::encode`].
    fn encoded_as_json(&self) -> Vec<u8> {
        json::Form::of::<Self>().to_vec(&self.encoded())
    }

    /// As [`json::decode`].
    ///
    /// # Errors
    /// The text is no such message.
    fn decode_json(text: &[u8]) -> Result<Self, Rejection> {
        json::decode_by(text, |encoded| Self::decode_from(&encoded))
    }
}

macro_rules! compiled {
    ($($(#[$condition:meta])? $path:path,)*) => {$(
        $(#[$condition])?
        impl Compiled for $path {
            fn encoded(&self) -> Vec<u8> {
                self.encode_to_vec()
            }

            fn decode_from(bytes: &[u8]) -> Result<Self, DecodeError> {
                Self::decode(bytes)
            }
        }
    )*};
}

include!("generated/compiled_types.rs");
