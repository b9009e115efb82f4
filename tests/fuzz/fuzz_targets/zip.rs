//! Extraction of zip archives. The input is a mode, and an archive or a compact description of one.

#![no_main]

use std::fs;
use std::io::Write as _;

use flate2::write::DeflateEncoder;
use flate2::{Compression, Crc};
use libfuzzer_sys::fuzz_target;
use proffer_fuzz::archive::Destination;
use proffer_fuzz::{Input, prepare, seed, words};

fuzz_target!(init: init(), |data: &[u8]| check(Input(data)));

// The flags of a described entry.
const DEFLATED: u8 = 1;
const SYMLINK: u8 = 2;
const ZIP64: u8 = 4;

struct Entry<'a> {
    flags: u8,
    name: &'a [u8],
    content: &'a [u8],
}

fn init() {
    let descriptions: [&[&str]; 3] = [
        &["\0a", "text", "\x01b", "text text text text"],
        &["\x04d/", "", "\x05d/f", "text", "\x06d/s", "f"],
        &["\x02s", ".", "\x02s/up", "..", "\0up/canary", "text"],
    ];
    let seeds = descriptions.into_iter().flat_map(|fields| {
        let archive = build(&entries(Input(&seed(&[], fields))));
        [seed(&[0], fields), [vec![1], archive].concat()]
    });
    let list =
        b"../ ./ /dev/shm/destination/ canary PK\x01\x02 PK\x03\x04 PK\x05\x06 PK\x06\x06 PK\x06\x07 \xff\xff\xff\xff";
    prepare(seeds, words(list));
}

fn check(mut input: Input<'_>) {
    let destination = Destination::create();
    if input.byte() % 2 == 1 {
        let _ = destination.extract(input.0, true);
        return;
    }
    let entries = entries(input);
    let result = destination.extract(&build(&entries), true);
    let is_plain = |entry: &Entry<'_>| {
        entry.flags & SYMLINK == 0
            && (1..200).contains(&entry.name.len())
            && entry.name.iter().all(u8::is_ascii_alphanumeric)
    };
    if entries.iter().all(is_plain) {
        result.expect("a valid archive is extracted");
        for entry in &entries {
            let last = entries.iter().rfind(|other| other.name == entry.name).unwrap();
            let path = destination.root.join(str::from_utf8(entry.name).unwrap());
            assert_eq!(fs::read(path).unwrap(), last.content);
        }
    }
}

/// Reads two fields for each entry: its flags and name, and its content.
fn entries(mut input: Input<'_>) -> Vec<Entry<'_>> {
    let mut entries = Vec::new();
    while !input.is_empty() && entries.len() < 8 {
        let (flags, name, content) = (input.byte(), input.field(), input.field());
        entries.push(Entry { flags, name, content });
    }
    entries
}

/// Builds an archive with valid checksums and offsets.
fn build(entries: &[Entry<'_>]) -> Vec<u8> {
    let (mut archive, mut directory) = (Vec::new(), Vec::new());
    for entry in entries {
        let (method, packed) = match entry.flags & DEFLATED {
            0 => (0, entry.content.to_vec()),
            _ => (8, deflate(entry.content)),
        };
        let mut crc = Crc::new();
        crc.update(entry.content);
        let mut numbers = [entry.content.len(), packed.len(), archive.len()];
        let mut extra = Vec::new();
        if entry.flags & ZIP64 != 0 {
            put(&mut extra, &[(1, 2), (24, 2)]);
            put(&mut extra, &numbers.map(|number| (number, 8)));
            numbers.fill(0xffff_ffff);
        }
        let [bytes, packed_bytes, offset] = numbers;
        // The fields that the local and the central header share.
        let mut shared = Vec::new();
        put(
            &mut shared,
            &[(45, 2), (0, 2), (method, 2), (0, 4), (crc.sum() as usize, 4)],
        );
        put(
            &mut shared,
            &[(packed_bytes, 4), (bytes, 4), (entry.name.len(), 2), (extra.len(), 2)],
        );
        archive.extend([b"PK\x03\x04", &shared[..], entry.name, &extra, &packed].concat());
        let mode = if entry.flags & SYMLINK == 0 {
            0o107_755
        } else {
            0o120_777
        };
        directory.extend([b"PK\x01\x02\x2d\x03", &shared[..]].concat());
        put(&mut directory, &[(0, 6), (mode << 16, 4), (offset, 4)]);
        directory.extend([entry.name, &extra].concat());
    }
    let (count, size, mut offset) = (entries.len(), directory.len(), archive.len());
    archive.extend(directory);
    if entries.iter().any(|entry| entry.flags & ZIP64 != 0) {
        archive.extend(b"PK\x06\x06");
        put(&mut archive, &[(44, 8), (45, 2), (45, 2), (0, 4)]);
        put(&mut archive, &[(0, 4), (count, 8), (count, 8), (size, 8), (offset, 8)]);
        archive.extend(b"PK\x06\x07");
        put(&mut archive, &[(0, 4), (offset + size, 8), (1, 4)]);
        offset = 0xffff_ffff;
    }
    archive.extend(b"PK\x05\x06");
    put(
        &mut archive,
        &[(0, 4), (count, 2), (count, 2), (size, 4), (offset, 4), (0, 2)],
    );
    archive
}

/// Appends little-endian numbers, each with its width in bytes.
fn put(output: &mut Vec<u8>, numbers: &[(usize, usize)]) {
    for (number, width) in numbers {
        output.extend(&number.to_le_bytes()[..*width]);
    }
}

fn deflate(content: &[u8]) -> Vec<u8> {
    let mut encoder = DeflateEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(content).unwrap();
    encoder.finish().unwrap()
}
