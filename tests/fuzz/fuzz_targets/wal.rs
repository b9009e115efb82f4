//! Recovery of the masters' write-ahead log. The input is a mode, and one of: a history of writes with a fault, the
//! records of segments, or raw bytes.

#![no_main]

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use libfuzzer_sys::fuzz_target;
use proffer_fuzz::{Input, prepare, seed, words};
use proffer_master::log::{Batch, Disk, LogStore as _, Options, Position, Recovered, Wal};
use proffer_replication::eraftpb::{Entry, HardState};

fuzz_target!(init: init(), |data: &[u8]| {
    let mut input = Input(data);
    match input.byte() % 4 {
        0 => check_history(input),
        1 => drop(recover(segments(input))),
        2 => drop(recover([(name(1), [&segment(&[&first_frame(1, 1)]), input.0].concat())].into())),
        _ => drop(recover([(name(1), input.0.to_vec())].into())),
    }
});

const OPTIONS: Options = Options {
    segment_bytes_min: 2048,
    segment_bytes_max: 2048,
};
const SECTOR_BYTES: usize = 512;

type Files = BTreeMap<String, Vec<u8>>;

fn init() {
    let entry = [record(1, &[1, 1]), b"\0\x02\0\0\0\x01\0\0\0abc".to_vec()].concat();
    let changes = [record(2, &[1, 1, 1]), record(3, &[2]), record(4, &[1, 1])].concat();
    let (first, second) = (first_frame(1, 1), first_frame(2, 2));
    let two_segments = seed(&[1], &[&first, &entry, &second, &changes]);
    let recovered = recover(segments(Input(&two_segments[1..])));
    assert!(recovered.is_some(), "this target's framing is out of date");
    let history = [
        "\0\x01a",
        "\x01\x02",
        "\0\x7fbcdefgh",
        "\x02\x01",
        "\x03\x01",
        "\x04\x01",
        "\0\x7fijklmnop",
    ];
    let seeds = [
        seed(&[0, 0, 2, 0], &history),
        seed(&[0, 1, 99, 0], &history),
        two_segments,
        [vec![3], segment(&[&first, &entry])].concat(),
    ];
    prepare(
        seeds,
        words(b"\xff\xff\xff\xff\xff\xff\xff\xff \0\0\0\0\0\0\0\0 \xa3\xf7\xa1\x57"),
    );
}

/// Opens a log. A valid log has consecutive entries, and stays valid after an append. An invalid one is not modified.
fn recover(files: Files) -> Option<Recovered> {
    let disk = Memory(Arc::new(Mutex::new(files.clone())));
    let Ok((mut wal, recovered)) = Wal::open(disk.clone(), OPTIONS) else {
        assert_eq!(*disk.files(), files);
        return None;
    };
    for (entry, count) in recovered.entries.iter().zip(1..) {
        assert_eq!(entry.index, recovered.snapshot.index + count);
    }
    assert!(recovered.hard_state.commit <= last_index(&recovered));
    let mut expected = recovered.clone();
    // An append could exceed the limit on indexes.
    if last_index(&recovered) < 1 << 62 {
        append(&mut wal, &mut expected, 0, Vec::new());
    }
    assert_eq!(Wal::open(disk, OPTIONS).unwrap().1, expected);
    Some(recovered)
}

/// Writes a log, and damages it. Recovery may lose only the last write, and must survive if that write is torn.
fn check_history(mut input: Input<'_>) {
    let (fault, position) = (input.byte(), input.number());
    let (disk, mut model) = (Memory::default(), Recovered::default());
    let mut wal = Wal::create(disk.clone(), OPTIONS, Position::default(), HardState::default()).unwrap();
    for operation in input.fields().take(16) {
        apply(&mut wal, &mut model, Input(operation));
    }
    let (before, old_files) = (model.clone(), disk.files().clone());
    assert_eq!(recover(old_files.clone()).as_ref(), Some(&before));
    append(&mut wal, &mut model, 0, vec![1; usize::from(fault) * 5]);

    let mut files = disk.files().clone();
    let is_torn = fault % 2 == 0;
    if is_torn {
        let (name, file) = files.iter_mut().next_back().unwrap();
        let synced = old_files
            .get(name)
            .map_or(segment(&[&first_frame(1, 1)]).len(), Vec::len);
        for sector in (0..16).filter(|sector| position >> sector & 1 == 1) {
            let [start, end] = [sector, sector + 1].map(|sector| (sector * SECTOR_BYTES).clamp(synced, file.len()));
            file[start..end].fill(0);
        }
    } else {
        let count = files.len();
        let file = files.values_mut().nth(usize::from(fault / 2) % count).unwrap();
        let position = position % file.len();
        file[position] ^= fault;
    }
    match recover(files) {
        Some(recovered) => assert!(recovered == before || recovered == model, "{recovered:?}"),
        None => assert!(!is_torn, "a torn write made the log unreadable"),
    }
}

/// Applies an operation to the log and to its model.
fn apply(wal: &mut Wal<Memory>, model: &mut Recovered, mut input: Input<'_>) {
    let (kind, number) = (input.byte() % 5, usize::from(input.byte()));
    let count = number % (model.entries.len() + 1);
    let mut batch = Batch::default();
    match kind {
        0 => append(
            wal,
            model,
            0,
            input.0.iter().take(16).copied().collect::<Vec<_>>().repeat(number),
        ),
        1 => append(wal, model, count, input.0.to_vec()),
        2 => {
            (model.hard_state.term, model.hard_state.vote) = (model.hard_state.term + 1, number as u64);
            batch.hard_state = Some(&model.hard_state);
            wal.append(&[batch]).unwrap();
        }
        3 => {
            if let Some(entry) = model.entries.drain(..count).next_back() {
                model.snapshot = Position::of(&entry);
            }
            wal.compact(model.snapshot, 0).unwrap();
        }
        _ => {
            model.entries.clear();
            model.snapshot.index += number as u64 + 1;
            batch.snapshot = Some(model.snapshot);
            wal.append(&[batch]).unwrap();
        }
    }
}

/// Appends an entry that overwrites the last `replaced` entries.
fn append(wal: &mut Wal<Memory>, model: &mut Recovered, replaced: usize, data: Vec<u8>) {
    let kept = model.entries.len() - replaced;
    model.entries.truncate(kept);
    model.entries.push(Entry {
        index: last_index(model) + 1,
        term: model.hard_state.term,
        data: data.into(),
        ..Entry::default()
    });
    let batch = Batch {
        entries: &model.entries[kept..],
        ..Batch::default()
    };
    wal.append(&[batch]).unwrap();
}

fn last_index(log: &Recovered) -> u64 {
    log.snapshot.index + log.entries.len() as u64
}

/// Frames each field with valid checksums. A field that begins with a start record begins a segment.
fn segments(input: Input<'_>) -> Files {
    let payloads: Vec<_> = input.fields().take(16).collect();
    let groups = payloads.chunk_by(|_, next| next.first() != Some(&5));
    let file = |payloads: &[&[u8]]| {
        let number = |offset| payloads[0].get(offset..).and_then(<[u8]>::first_chunk).copied();
        let [sequence, first] = [1, 9].map(|offset| number(offset).map_or(1, u64::from_le_bytes));
        (format!("{sequence:016x}-{first:016x}.wal"), segment(payloads))
    };
    groups.map(file).collect()
}

fn name(sequence: u64) -> String {
    format!("{sequence:016x}-{:016x}.wal", 1)
}

/// Encodes a segment in the format of `master/src/log/segment.rs` and `frame.rs`.
fn segment(payloads: &[&[u8]]) -> Vec<u8> {
    let id = [7; 16];
    let mut file = [&b"PROFWAL\x01"[..], &id].concat();
    file.extend(u64::from(crc32c::crc32c(&file)).to_le_bytes());
    for payload in payloads {
        let salt = crc32c::crc32c(&[&id[..], &(file.len() as u64).to_le_bytes()].concat());
        let mut stored: Vec<u8> = payload.iter().map(|byte| byte ^ 0xa5).collect();
        stored.resize(stored.len().next_multiple_of(16), 0xa5);
        let header = [0x57a1_f7a3, payload.len() as u32, crc32c::crc32c_append(salt, &stored)].map(u32::to_le_bytes);
        let header = header.as_flattened();
        file.extend([header, &crc32c::crc32c_append(salt, header).to_le_bytes(), &stored].concat());
    }
    file
}

fn first_frame(sequence: u64, first: u64) -> Vec<u8> {
    [record(5, &[sequence, first]), record(4, &[0, 0]), record(2, &[0, 0, 0])].concat()
}

fn record(kind: u8, numbers: &[u64]) -> Vec<u8> {
    let numbers = numbers.iter().flat_map(|number| number.to_le_bytes());
    std::iter::once(kind).chain(numbers).collect()
}

/// A disk in memory.
#[derive(Clone, Default)]
struct Memory(Arc<Mutex<Files>>);

impl Memory {
    fn files(&self) -> MutexGuard<'_, Files> {
        self.0.lock().unwrap()
    }
}

impl Disk for Memory {
    type File = String;

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.files().keys().cloned().collect())
    }

    /// Omits trailing zeros, as the trait allows.
    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        let mut bytes = self.files()[name].clone();
        while bytes.pop_if(|byte| *byte == 0).is_some() {}
        Ok(bytes)
    }

    fn create(&self, name: &str, _: u64) -> io::Result<String> {
        assert_eq!(self.files().insert(name.to_owned(), Vec::new()), None);
        Ok(name.to_owned())
    }

    fn open(&self, name: &str) -> io::Result<String> {
        Ok(name.to_owned())
    }

    fn write_at(&self, file: &String, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut files = self.files();
        let mut cursor = io::Cursor::new(files.get_mut(file).unwrap());
        cursor.set_position(offset);
        io::Write::write_all(&mut cursor, bytes)
    }

    fn set_length(&self, file: &String, length: u64) -> io::Result<()> {
        self.files().get_mut(file).unwrap().resize(length as usize, 0);
        Ok(())
    }

    fn sync(&self, _: &String) -> io::Result<()> {
        Ok(())
    }

    fn sync_directory(&self) -> io::Result<()> {
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.files().remove(name).unwrap();
        Ok(())
    }
}
