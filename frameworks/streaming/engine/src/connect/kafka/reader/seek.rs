//! The lookup of the positions for a reset of a Kafka source.

use std::collections::BTreeMap;
use std::thread;
use std::time::Instant;

use super::{BACKOFF, QueueHandle, QueuePoll, ReaderHandle, START_TIMEOUT, Settings, Start, Topics, parse_split};
use crate::connect::kafka::position::Position;
use crate::connect::{ConnectError, Waker};

/// Implements [`crate::connect::Source::seek`]. It blocks, because the first snapshot must have the new positions.
pub(in crate::connect::kafka) fn seek(
    settings: &Settings,
    splits: &[&str],
    to: &str,
) -> Result<BTreeMap<String, Vec<u8>>, ConnectError> {
    let start = match to.parse::<jiff::Timestamp>() {
        Ok(time) => Start::At(time.as_millisecond().max(0)),
        Err(_) if to == "latest" => Start::Latest,
        Err(_) => Start::Earliest,
    };
    let topics = splits.iter().filter_map(|split| Some(parse_split(split)?.0.to_owned()));
    // A bounded reader also looks up the end offsets, and one that skips reports deleted partitions.
    let settings = Settings {
        topics: Topics::Named(topics.collect()),
        bounded: true,
        skip_lost: true,
        ..settings.clone()
    };
    let reader = ReaderHandle::start(settings, Waker::none())?;
    let queues = Vec::from_iter(splits.iter().map(|split| reader.open(split, None, start)));

    let mut positions = BTreeMap::new();
    for queue in queues {
        let Some(mut position) = first_position(&queue)? else {
            continue;
        };
        let first = position.next;
        let end = position.end.take().unwrap_or(first);
        if let Ok(offset) = to.parse::<i64>() {
            if !(first..=end).contains(&offset) {
                let message = format!(
                    "partition {} has the offsets {first} to {end}, not {offset}",
                    queue.split
                );
                return Err(ConnectError::permanent_msg(message));
            }
            position.next = offset;
        }
        positions.insert(queue.split, position.to_bytes());
    }
    Ok(positions)
}

/// Waits until a partition is open. Returns `None` if it was deleted.
fn first_position(queue: &QueueHandle) -> Result<Option<Position>, ConnectError> {
    let deadline = Instant::now() + START_TIMEOUT;
    while Instant::now() < deadline {
        match queue.next()? {
            QueuePoll::Records(chunk) => return Ok(Some(chunk.position)),
            QueuePoll::Empty(Some(position)) => return Ok(Some(position)),
            QueuePoll::Empty(None) => thread::sleep(BACKOFF),
            QueuePoll::Vanished => return Ok(None),
        }
    }
    Err(ConnectError::retriable_msg(format!(
        "timed out looking up the offsets of partition {}",
        queue.split
    )))
}
