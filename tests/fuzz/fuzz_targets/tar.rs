//! The tar reader, and extraction by the fetcher and as an image layer. The input is a mode, a cut, and an archive or a
//! compact description of one.

#![no_main]

use std::io::{self, Read};

use libfuzzer_sys::fuzz_target;
use proffer_fuzz::archive::{BYTES_MAX, Destination};
use proffer_fuzz::{Input, prepare, seed, words};
use proffer_images::IdRange;
use proffer_images::tar::Reader;
use tar::{EntryType, Header};

fuzz_target!(init: init(), |data: &[u8]| check(Input(data)));

const BLOCK_BYTES: usize = 512;

fn init() {
    let descriptions: [&[&str]; 8] = [
        &["5d/", "", "0d/f", "text", "2d/s", "f", "1h", "d/f", "0d/s", "new"],
        &["2s", ".", "2s/up", "..", "0up/f", "text", "1h", "up/canary"],
        &["L", "long/name", "K", "target", "2s", "t", "0.wh.f", "", "6p", ""],
        &[
            "x",
            "path=p\nsize=2\nuid=1\nmtime=-1.5\nSCHILY.xattr.user.a=b",
            "0f",
            "ab",
        ],
        &["x", "GNU.sparse.size=9\nGNU.sparse.map=0,1,5,1", "0f", "ab"],
        &["x", "GNU.sparse.major=1\nGNU.sparse.realsize=9", "0f", "1\n4\n0\n"],
        &[
            "x",
            "GNU.sparse.numblocks=1\nGNU.sparse.offset=0\nGNU.sparse.numbytes=0",
            "0f",
            "",
        ],
        &["Sf", "", "0d/.wh..wh..opq", ""],
    ];
    let seeds = descriptions.into_iter().flat_map(|fields| {
        let archive = build(Input(&seed(&[], fields)));
        [seed(&[0, 200], fields), [vec![1, 100], archive].concat()]
    });
    let list = b"../ ./ /dev/shm/destination/ canary .wh. linkpath= gid= GNU.sparse.name= ustar\x0000 00000000001\0 \
        9223372036854775807 -9223372036854775808 18446744073709551615 4294967295 \x80\0\0\0\xff\xff\xff\xff\xff\xff\xff\xff";
    prepare(seeds, words(list));
}

fn check(mut input: Input<'_>) {
    let (mode, cut) = (input.byte() % 3, usize::from(input.byte()));
    let archive = match mode {
        0 => build(input),
        1 => repair_checksums(input.0),
        _ => input.0.to_vec(),
    };
    let (entries, is_valid) = list(&archive[..]);
    assert_eq!(list(ShortReads(&archive, cut + 7)), (entries.clone(), is_valid));
    let (prefix, _) = list(&archive[..archive.len() * cut / 256]);
    assert!(entries.starts_with(&prefix), "a truncated archive has other entries");

    let extracted = Destination::create().extract(&archive, false);
    assert!(is_valid || extracted.is_err(), "an invalid archive was extracted");
    let ids = IdRange { first: 0, count: 1 };
    let _ = proffer_images::fuzzing::unpack_layer(&archive, &Destination::create().root, ids, BYTES_MAX);
}

/// Returns the complete entries with their contents, and true if there was no error.
fn list(archive: impl Read) -> (Vec<(String, Vec<u8>)>, bool) {
    let (mut reader, mut entries) = (Reader::new(archive), Vec::new());
    let mut read = || -> io::Result<()> {
        while let Some(entry) = reader.next_entry()? {
            let mut content = Vec::new();
            reader.read_to_end(&mut content)?;
            assert_eq!(content.len() as u64, entry.size);
            assert!(entry.modified.1 < 1_000_000_000);
            entries.push((format!("{entry:?}"), content));
        }
        Ok(())
    };
    let is_valid = read().is_ok();
    (entries, is_valid)
}

/// A reader that returns at most this many bytes at a time.
struct ShortReads<'a>(&'a [u8], usize);

impl Read for ShortReads<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        (&mut self.0).take(self.1 as u64).read(buffer)
    }
}

/// Builds an archive from two fields for each entry: its type and name, and its content or link target.
fn build(mut input: Input<'_>) -> Vec<u8> {
    let mut archive = Vec::new();
    while !input.is_empty() && archive.len() < 24 * BLOCK_BYTES {
        let (kind, name, mut content) = (EntryType::new(input.byte()), input.field(), input.field().to_vec());
        let mut header = Header::new_gnu();
        let fill = |field: &mut [u8; 100], text: &[u8]| field.iter_mut().zip(text).for_each(|(to, from)| *to = *from);
        fill(&mut header.as_old_mut().name, name);
        match kind {
            EntryType::Symlink | EntryType::Link => fill(&mut header.as_old_mut().linkname, &content.split_off(0)),
            EntryType::XHeader => content = content.split(|byte| *byte == b'\n').flat_map(pax_record).collect(),
            EntryType::GNUSparse => header.as_gnu_mut().unwrap().set_real_size(9),
            _ => {}
        }
        header.set_entry_type(kind);
        header.set_mode(0o7755);
        header.set_size(content.len() as u64);
        header.set_cksum();
        archive.extend([&header.as_bytes()[..], &content].concat());
        archive.resize(archive.len().next_multiple_of(BLOCK_BYTES), 0);
    }
    archive
}

fn pax_record(pair: &[u8]) -> Vec<u8> {
    [format!("{:05} ", pair.len() + 7).as_bytes(), pair, b"\n"].concat()
}

/// Corrects the checksum of each block that has one.
fn repair_checksums(archive: &[u8]) -> Vec<u8> {
    let mut archive = archive.to_vec();
    for block in archive.as_chunks_mut::<BLOCK_BYTES>().0 {
        if block[148] == b'0' {
            let mut header = Header::from_byte_slice(block).clone();
            header.set_cksum();
            *block = *header.as_bytes();
        }
    }
    archive
}
