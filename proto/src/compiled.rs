//! Non-generic encoding and decoding of common messages, so that this code is instantiated once and not in every
//! dependent crate.

use prost::{DecodeError, Message, Name};

use crate::required::{self, Required};
use crate::{Rejection, json};

/// A message whose encoding and decoding code is compiled into this crate. These are the messages of the gRPC services
/// and of the registry, and the elements of the operator API's long lists.
pub trait Compiled: Message + Name + Default {
    /// See [`Message::encode_to_vec`].
    fn encoded(&self) -> Vec<u8>;

    /// See [`Message::decode`].
    ///
    /// # Errors
    /// The bytes are not a valid message of this type.
    fn decode_from(bytes: &[u8]) -> Result<Self, DecodeError>;

    /// See [`required::decode`].
    ///
    /// # Errors
    /// A required field is missing, or the bytes are not a valid message of this type.
    fn decode_checked(bytes: &[u8]) -> Result<Self, Rejection> {
        required::checked(Required::of::<Self>(), bytes, Self::decode_from)
    }

    /// See [`json::encode`].
    fn encoded_as_json(&self) -> Vec<u8> {
        json::Form::of::<Self>().to_vec(&self.encoded())
    }

    /// See [`json::decode`].
    ///
    /// # Errors
    /// The text is not a valid message of this type.
    fn decode_json(text: &[u8]) -> Result<Self, Rejection> {
        json::decode_by(text, |encoded| Self::decode_from(&encoded))
    }
}

macro_rules! compiled {
    ($($(#[$condition:meta])? $path:path,)*) => {$(
        $(#[$condition])?
        #[allow(deprecated)]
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
include!("frozen/compiled_types.rs");
