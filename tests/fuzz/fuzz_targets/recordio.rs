//! RecordIO framing. The input is a size limit, a chunk size and a stream.

#![no_main]

use libfuzzer_sys::fuzz_target;
use proffer_fuzz::{Input, prepare, words};
use proffer_proto::recordio::{Decoder, FramingError, encode};

fuzz_target!(init: init(), |data: &[u8]| check(Input(data)));

fn init() {
    let seed = [&b"\xff\x02"[..], &encode(b"{}"), &encode(b"1\n234567890")].concat();
    prepare([seed], words(b"\n 0\n 9999999999999999999 18446744073709551616"));
}

fn check(mut input: Input<'_>) {
    let maximum = match input.byte() {
        u8::MAX => usize::MAX,
        maximum => maximum.into(),
    };
    let (chunk_bytes, stream) = (usize::from(input.byte()) + 1, input.0);
    let whole = decode([stream], maximum);
    assert_eq!(whole, reference(stream, maximum));
    assert_eq!(whole, decode(stream.chunks(chunk_bytes), maximum));

    let records: Vec<_> = stream.chunks(chunk_bytes).map(<[u8]>::to_vec).collect();
    let encoded: Vec<u8> = records.iter().flat_map(|record| encode(record)).collect();
    assert_eq!(decode(encoded.chunks(61), usize::MAX), (records, Outcome::Complete));
}

#[derive(Debug, PartialEq)]
enum Outcome {
    Complete,
    Truncated,
    Invalid,
}

fn decode<'a>(chunks: impl IntoIterator<Item = &'a [u8]>, maximum: usize) -> (Vec<Vec<u8>>, Outcome) {
    let (mut decoder, mut records) = (Decoder::new(maximum), Vec::new());
    for chunk in chunks {
        decoder.push(chunk);
        while let Ok(Some(record)) = decoder.next_record() {
            records.push(record.to_vec());
        }
    }
    match decoder.finish() {
        Ok(()) => (records, Outcome::Complete),
        Err(FramingError::Truncated { .. }) => (records, Outcome::Truncated),
        Err(_) => (records, Outcome::Invalid),
    }
}

/// Decodes a whole stream in the simplest way.
fn reference(mut stream: &[u8], maximum: usize) -> (Vec<Vec<u8>>, Outcome) {
    let mut records = Vec::new();
    while !stream.is_empty() {
        let (digits, rest) = stream.split_at(stream.iter().take_while(|byte| byte.is_ascii_digit()).count());
        let length = str::from_utf8(digits).unwrap().parse::<usize>().unwrap_or(0);
        stream = match rest {
            _ if digits.len() > 19 => return (records, Outcome::Invalid),
            [] => return (records, Outcome::Truncated),
            [b'\n', rest @ ..] if (1..=maximum).contains(&length) => rest,
            _ => return (records, Outcome::Invalid),
        };
        match stream.split_off(..length) {
            Some(record) => records.push(record.to_vec()),
            None => return (records, Outcome::Truncated),
        }
    }
    (records, Outcome::Complete)
}
