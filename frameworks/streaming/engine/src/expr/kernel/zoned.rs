//! Time zone kernels: conversion, truncation, and the bounds of calendar windows.
//!
//! A window consists of the timestamps that truncate to the same value. Units below a day keep the UTC offset, so a
//! repeated hour is two hours. Longer units follow the local date.

use std::collections::HashMap;

use arrow_array::ArrayRef;
use arrow_array::types::TimestampMillisecondType;

use super::{Operand, time, timestamps};
use crate::calendar::{DAY, Length, Unit};
use crate::expr::zone::Zone;

/// Maps timestamps in the zones that the second operand names. An unknown zone yields NULL.
pub(super) fn map(operands: &[Operand], rows: usize, convert: impl Fn(&Zone, i64) -> Option<i64>) -> ArrayRef {
    let (times, names) = (operands[0].values::<TimestampMillisecondType>(), operands[1].texts());
    if names.is_scalar {
        let zone = names.get(0).and_then(|name| Zone::new(name).ok());
        return timestamps(rows, |row| convert(zone.as_ref()?, times.get(row)?));
    }
    let mut zones: HashMap<&str, Option<Zone>> = HashMap::new();
    timestamps(rows, |row| {
        let zone = zones
            .entry(names.get(row)?)
            .or_insert_with_key(|name| Zone::new(name).ok());
        convert(zone.as_ref()?, times.get(row)?)
    })
}

/// Evaluates DATE_TRUNC. The result is never after `timestamp`.
pub(super) fn truncate(zone: &Zone, unit: Unit, timestamp: i64) -> Option<i64> {
    let offset = zone.offset_at(timestamp);
    let local = time::truncate(unit, timestamp.checked_add(offset)?)?;
    match unit.length() {
        Length::Ms(..DAY) => local.checked_sub(offset),
        _ => first_reached(zone, local),
    }
}

/// The first timestamp of the window that contains `timestamp`.
pub(super) fn window_start(zone: &Zone, unit: Unit, timestamp: i64) -> Option<i64> {
    let start = truncate(zone, unit, timestamp)?;
    match unit.length() {
        Length::Ms(length @ ..DAY) if !is_aligned(zone, length, start, timestamp) => zone.next_transition(start),
        _ => Some(start),
    }
}

/// The exclusive end of the window that contains `timestamp`.
pub(super) fn window_end(zone: &Zone, unit: Unit, timestamp: i64) -> Option<i64> {
    let local_start = || time::truncate(unit, zone.to_local(timestamp)?);
    match unit.length() {
        Length::Ms(length @ ..DAY) => {
            let end = truncate(zone, unit, timestamp)?.checked_add(length)?;
            match is_aligned(zone, length, timestamp, end - 1) {
                true => Some(end),
                false => zone.next_transition(timestamp),
            }
        }
        Length::Ms(length) => last_reached(zone, local_start()?.checked_add(length)?),
        Length::Months(months) => last_reached(zone, time::add_months(local_start()?, months)?),
    }
}

/// Returns false if the clocks change by a fraction of `length` between two timestamps.
fn is_aligned(zone: &Zone, length: i64, from: i64, to: i64) -> bool {
    (zone.offset_at(from) - zone.offset_at(to)) % length == 0
}

/// The timestamp at which the clocks first show `local`, or skip it.
fn first_reached(zone: &Zone, local: i64) -> Option<i64> {
    match zone.offsets_around(local) {
        (before, after) if before < after => zone.next_transition(local.checked_sub(after)?),
        (before, _) => local.checked_sub(before),
    }
}

/// The timestamp from which the clocks never show less than `local`.
fn last_reached(zone: &Zone, local: i64) -> Option<i64> {
    let (before, after) = zone.offsets_around(local);
    let repetition = local.checked_sub(after)?;
    match before > after && zone.offset_at(repetition.checked_sub(1)?) == after {
        true => Some(repetition),
        false => first_reached(zone, local),
    }
}
