//! gRPC codecs that check required fields and [memory expansion](crate::expansion) before prost decodes a message.

use std::fmt;
use std::marker::PhantomData;

use bytes::{Buf as _, BufMut as _};
use prost::{DecodeError, Message, Name};
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic_prost::ProstCodec;

pub use crate::compiled::Compiled;
use crate::required::{self, Required};

/// Implements `Default`, `Clone` and `Debug` without the bounds that a derive would put on `T` and `U`.
macro_rules! marker_impls {
    ($codec:ident) => {
        impl<T, U> Default for $codec<T, U> {
            fn default() -> Self {
                Self(PhantomData)
            }
        }

        impl<T, U> Clone for $codec<T, U> {
            fn clone(&self) -> Self {
                Self::default()
            }
        }

        impl<T, U> fmt::Debug for $codec<T, U> {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(stringify!($codec))
            }
        }
    };
}

/// The gRPC codec for [`Compiled`] messages, whose encoding and decoding code is instantiated once in this crate. It
/// sends `T` and receives `U`.
pub struct CompiledCodec<T, U>(PhantomData<(T, U)>);

marker_impls!(CompiledCodec);

impl<T, U> Codec for CompiledCodec<T, U>
where
    T: Compiled + Send + 'static,
    U: Compiled + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = CompiledEncoder<T>;
    type Decoder = CheckedDecoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        CompiledEncoder(PhantomData)
    }

    fn decoder(&mut self) -> Self::Decoder {
        CheckedDecoder {
            required: Required::of::<U>(),
            decode: U::decode_from,
        }
    }
}

/// Encodes [`Compiled`] messages.
#[derive(Debug)]
pub struct CompiledEncoder<T>(PhantomData<T>);

impl<T: Compiled> Encoder for CompiledEncoder<T> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, message: T, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        // Encode to a `Vec` first, because writing to tonic's buffer costs a function call for each byte of a tag or
        // varint.
        buffer.put_slice(&message.encoded());
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        small_buffers()
    }
}

/// A codec that rejects messages with missing required fields.
pub struct CheckedCodec<T, U>(PhantomData<(T, U)>);

marker_impls!(CheckedCodec);

impl<T, U> Codec for CheckedCodec<T, U>
where
    T: Message + Send + 'static,
    U: Message + Default + Name + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = <ProstCodec<T, U> as Codec>::Encoder;
    type Decoder = CheckedDecoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstCodec::<T, U>::default().encoder()
    }

    fn decoder(&mut self) -> Self::Decoder {
        CheckedDecoder::default()
    }
}

/// Decodes a message, or returns `InvalidArgument` with the name of the missing field.
#[derive(Debug)]
pub struct CheckedDecoder<U> {
    required: Option<Required>,
    decode: fn(&[u8]) -> Result<U, DecodeError>,
}

impl<U: Message + Default + Name> Default for CheckedDecoder<U> {
    fn default() -> Self {
        Self {
            required: Required::of::<U>(),
            decode: |bytes| U::decode(bytes),
        }
    }
}

impl<U: Message + Default + Name> Decoder for CheckedDecoder<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, source: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        // The buffer is contiguous.
        let decoded = required::checked(self.required, source.chunk(), self.decode);
        source.advance(source.remaining());
        decoded
            .map(Some)
            .map_err(|rejection| Status::invalid_argument(rejection.to_string()))
    }

    fn buffer_settings(&self) -> BufferSettings {
        small_buffers()
    }
}

/// Buffers start small and grow, because a master has two for each agent and most agents send little.
fn small_buffers() -> BufferSettings {
    BufferSettings::new(512, 32 << 10)
}
