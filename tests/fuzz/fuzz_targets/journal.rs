//! Recovery of the agent's journal. The input is a mode, a position, and either records or raw bytes.

#![no_main]

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;

use libfuzzer_sys::fuzz_target;
use proffer_agent::storage::checkpoint::journal::Journal;
use proffer_agent::storage::checkpoint::layout::Layout;
use proffer_agent::storage::checkpoint::record::{Launch, Record, RecordBody};
use proffer_agent::storage::checkpoint::state::SavedState;
use proffer_fuzz::{Input, prepare, scratch, seed, words};
use prost::Message as _;

fuzz_target!(init: init(), |data: &[u8]| check(Input(data)));

const HEADER_BYTES: usize = 20;

fn init() {
    let launch = Launch {
        executor: Some(String::new()),
        ..Launch::default()
    };
    let bodies = [
        RecordBody::Agent(Default::default()),
        RecordBody::Boot(Default::default()),
        RecordBody::Framework(Default::default()),
        RecordBody::Executor(Default::default()),
        RecordBody::Launch(launch),
        RecordBody::Update(Default::default()),
        RecordBody::Acknowledged(Default::default()),
        RecordBody::Checked(Default::default()),
        RecordBody::Lifecycle(Default::default()),
        RecordBody::Terminating(Default::default()),
        RecordBody::Muted(Default::default()),
        RecordBody::ExecutorTerminating(Default::default()),
        RecordBody::Volumes(Default::default()),
        RecordBody::TaskRemoved(Default::default()),
        RecordBody::ExecutorRemoved(Default::default()),
    ];
    let records = bodies.map(|body| Record::from(body).encode_to_vec());
    let (file, _) = build(&records.each_ref().map(Vec::as_slice));
    let seeds = (0..3).flat_map(|mode| [7, 13, 15].map(|count| seed(&[mode, 99, 0], &records[..count])));
    let raw = [
        [&[3, 0, 0], &file[HEADER_BYTES..]].concat(),
        [&[4, 0, 0], &file[..]].concat(),
    ];
    prepare(seeds.chain(raw), words(b"PROFFERk"));
}

fn check(mut input: Input<'_>) {
    let (mode, position) = (input.byte() % 5, input.number());
    match mode {
        3 => return drop(recover(&[&build(&[]).0, input.0].concat())),
        4 => return drop(recover(input.0)),
        _ => {}
    }
    let payloads: Vec<_> = input.fields().take(24).collect();
    let (mut file, ends) = build(&payloads);
    let decode = |payload: &&[u8]| Record::decode(*payload).ok().filter(|_| !payload.is_empty());
    let records: Vec<_> = payloads.iter().map_while(decode).collect();
    if records.len() < payloads.len() || records.is_empty() {
        return drop(recover(&file));
    }
    let position = HEADER_BYTES + position % (file.len() - HEADER_BYTES);
    let intact = ends.iter().filter(|end| **end <= position).count();
    let expected = match mode {
        0 => Some(&records[..]),
        1 => {
            file.truncate(position);
            Some(&records[..intact])
        }
        _ => {
            // Each record was synced before the next, so only damage to the last one can be a torn write.
            file[position] ^= 0x10;
            (intact + 1 == records.len()).then_some(&records[..intact])
        }
    };
    assert_eq!(recover(&file), expected.map(replay));
}

/// Opens a journal, and returns its state. Compaction must keep that state, and a failure must keep the file.
fn recover(bytes: &[u8]) -> Option<Vec<Vec<u8>>> {
    let layout = Layout::new(scratch());
    fs::write(layout.journal(), bytes).unwrap();
    let Ok(journal) = Journal::open(&layout) else {
        assert_eq!(fs::read(layout.journal()).unwrap(), bytes);
        return None;
    };
    // Remove the preallocated space, which is slow to scan with instrumentation.
    let file = File::options().read(true).write(true).open(layout.journal()).unwrap();
    let mut length = [0; 8];
    file.read_exact_at(&mut length, 8).unwrap();
    file.set_len(u64::from_le_bytes(length)).unwrap();
    let state = encode(journal.saved());
    assert_eq!(encode(Journal::open(&layout).unwrap().saved()), state);
    Some(state)
}

fn replay(records: &[Record]) -> Vec<Vec<u8>> {
    let mut state = SavedState::default();
    records.iter().for_each(|record| state.apply(record.clone()));
    encode(&state)
}

/// Encodes a state, so that it can be compared even if it holds NaN.
fn encode(state: &SavedState) -> Vec<Vec<u8>> {
    state.records().iter().map(Record::encode_to_vec).collect()
}

/// Encodes a journal in the format of `journal.rs`, with a sync after each record. Returns the end of each frame too.
fn build(payloads: &[&[u8]]) -> (Vec<u8>, Vec<usize>) {
    let checksum = |bytes: &[u8]| crc32c::crc32c(bytes).to_le_bytes();
    let initial_length = (HEADER_BYTES as u64).to_le_bytes();
    let mut file = [&b"PROFFERk"[..], &initial_length, &checksum(&initial_length)].concat();
    let mut ends = Vec::new();
    for payload in payloads {
        let body = [&(file.len() as u64).to_le_bytes(), *payload].concat();
        file.extend([&(payload.len() as u32).to_le_bytes()[..], &checksum(&body), &body].concat());
        ends.push(file.len());
    }
    (file, ends)
}
