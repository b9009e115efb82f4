//! Broker timestamps for topics with `LogAppendTime`.
//!
//! The client library returns only the producer's timestamp of a record, not the time at which the broker appended it.
//! But Kafka's ListOffsets request finds the first record at or after a given time, and returns that record's append
//! time. Append times never decrease, so one request for each distinct append time is enough.

/// The offset and timestamp of a record.
type OffsetTime = (i64, i64);

/// The last record whose append time is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LastAppendTime(OffsetTime);

/// Returns the append times of `records`, which are (offset, producer timestamp) pairs of one partition, in order.
/// `find` looks up the first record at or after a time.
pub(super) async fn lookup_append_times<E>(
    last_known: &mut Option<LastAppendTime>,
    records: &[OffsetTime],
    find: impl AsyncFn(i64) -> Result<Option<OffsetTime>, E>,
) -> Result<Vec<i64>, E> {
    let Some(&(first, create_time)) = records.first() else {
        return Ok(Vec::new());
    };
    let mut time = match *last_known {
        Some(LastAppendTime((offset, time))) if offset < first => time,
        _ => time_at(first, create_time, &find).await?,
    };
    let mut next = find(time + 1).await?;
    let mut times = Vec::with_capacity(records.len());
    for &(offset, _) in records {
        while let Some((_, later)) = next.filter(|(found_offset, _)| *found_offset <= offset) {
            time = later;
            next = find(time + 1).await?;
        }
        times.push(time);
        *last_known = Some(LastAppendTime((offset, time)));
    }
    Ok(times)
}

/// Finds the append time of one record by exponential and binary search. It is usually shortly after the producer
/// timestamp `create_time`.
async fn time_at<E>(
    offset: i64,
    create_time: i64,
    find: &impl AsyncFn(i64) -> Result<Option<OffsetTime>, E>,
) -> Result<i64, E> {
    // Returns the append time of the first record at or after `timestamp`, if that record is not past `offset`. That
    // time is a lower bound for the record at `offset`.
    let appended_since = async |timestamp: i64| {
        let found = find(timestamp).await?;
        Ok::<_, E>(
            found
                .filter(|(found_offset, _)| *found_offset <= offset)
                .map(|(_, time)| time),
        )
    };
    let (mut low, mut high, mut step) = (0, create_time.max(0), 1);
    if let Some(time) = appended_since(high).await? {
        low = time;
        loop {
            high = low.saturating_add(step);
            match appended_since(high).await? {
                Some(time) => low = time,
                None => break,
            }
            step = step.saturating_mul(2);
        }
    } else {
        while high > step {
            match appended_since(high - step).await? {
                Some(time) => {
                    low = time;
                    break;
                }
                None => high -= step,
            }
            step = step.saturating_mul(2);
        }
    }
    // The time is in `low..high`.
    while low + 1 < high {
        let middle = low + (high - low) / 2;
        match appended_since(middle).await? {
            Some(time) => low = time,
            None => high = middle,
        }
    }
    Ok(low)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::convert::Infallible;

    use proptest::prelude::*;

    use super::*;

    /// Reads a partition with the append times `log`, in chunks of `part`, and counts the requests.
    fn read(log: &[i64], start: usize, part: usize, create_time: impl Fn(i64) -> i64) -> (Vec<i64>, usize) {
        let questions = Cell::new(0);
        let find = async |timestamp: i64| {
            questions.set(questions.get() + 1);
            let found = log.iter().position(|time| *time >= timestamp);
            Ok::<_, Infallible>(found.map(|offset| (offset as i64, log[offset])))
        };
        let records: Vec<OffsetTime> = (start..)
            .zip(&log[start..])
            .map(|(offset, time)| (offset as i64, create_time(*time)))
            .collect();
        let (mut last_known, mut times) = (None, Vec::new());
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        for records in records.chunks(part) {
            times.extend(
                runtime
                    .block_on(lookup_append_times(&mut last_known, records, &find))
                    .unwrap(),
            );
        }
        (times, questions.get())
    }

    proptest! {
        #[test]
        fn records_get_the_times_at_which_they_were_appended(
            steps in prop::collection::vec(0..5_i64, 1..40), start: prop::sample::Index, part in 1..9_usize, create_time in -2_000..2_000_i64
        ) {
            let mut now = 1_000;
            let log: Vec<i64> = steps.iter().map(|step| { now += step * 100; now }).collect();
            let start = start.index(log.len());
            prop_assert_eq!(read(&log, start, part, |time| time + create_time).0, &log[start..]);
        }
    }

    #[test]
    fn few_lookups_are_needed() {
        let log = vec![1_790_000_000_000; 10_000];
        let (times, questions) = read(&log, 5_000, 1_000, |time| time - 250);
        assert_eq!(times, log[5_000..]);
        assert!(questions < 40, "{questions}");
    }
}
