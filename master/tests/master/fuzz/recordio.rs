//! Fuzzing of the RecordIO decoder: records and errors do not depend on chunk boundaries.

use bytes::Bytes;
use proffer_proto::recordio::{Decoder, FramingError, encode};

use crate::fuzz::fuzz;
use crate::fuzz::mutate::{Random, mutated};

const RECORD_BYTES_MAX: usize = 1000;

fn stream(random: &mut Random) -> Vec<u8> {
    let records = [&b"{\"type\":\"HEARTBEAT\"}"[..], b"\n1\n", b"12", &[b'x'; 300]];
    let whole: Vec<u8> = (0..4).flat_map(|_| encode(random.one_of(&records))).collect();
    let words = [
        &b"\n"[..],
        b"0\n",
        b"-1\n",
        b"999\n",
        b"1001\n",
        b"99999999999999999999\n",
        b" ",
    ];
    mutated(&[&whole], &words, random)
}

/// Reads all available records, or returns the framing error.
fn read(decoder: &mut Decoder, records: &mut Vec<Bytes>) -> Result<(), FramingError> {
    while let Some(record) = decoder.next_record()? {
        assert!((1..=RECORD_BYTES_MAX).contains(&record.len()));
        records.push(record);
    }
    Ok(())
}

#[test]
fn records_do_not_depend_on_chunks() {
    fuzz(stream, |bytes, random| {
        let mut whole = (Decoder::new(RECORD_BYTES_MAX), Vec::new());
        whole.0.push(bytes);
        let end = read(&mut whole.0, &mut whole.1);
        let mut cut = (Decoder::new(RECORD_BYTES_MAX), Vec::new());
        let mut rest = bytes;
        let mut cut_end = Ok(());
        while !rest.is_empty() && cut_end.is_ok() {
            let (chunk, after) = rest.split_at(1 + random.below(rest.len()));
            cut.0.push(chunk);
            cut_end = read(&mut cut.0, &mut cut.1);
            rest = after;
        }
        assert_eq!(cut.1, whole.1);
        assert_eq!(cut_end.is_ok(), end.is_ok(), "{cut_end:?} {end:?}");
        if end.is_ok() {
            assert_eq!(cut.0.finish(), whole.0.finish());
        }
    });
}
