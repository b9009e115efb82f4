//! The memory and work budget for planning one SQL script.
//!
//! A short script can expand without bound: CASE, BETWEEN and NULLIF copy an operand, views and predicate pushdown
//! inline expressions, and constant folding builds large values. So every expression node holds a
//! [`MemoryReservation`], which counts the node's memory whenever it is built or cloned. `Clone` cannot return an
//! error, so an exhausted budget unwinds the stack, and [`with_budget`] catches that.
//!
//! Outside of [`with_budget`] nothing is counted.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use sqlparser::tokenizer::Location;

use crate::batch::DataType;

/// Limit on the memory that the syntax tree, expressions, constants and patterns of a script use at one time.
pub(crate) const LIVE_BYTES_MAX: usize = 48 << 20;
/// Limit on the total allocations of planning, which bounds its time.
const TOTAL_BYTES_MAX: usize = 256 << 20;
/// Limit on the fields of an expression's type, including nested ones.
pub(crate) const TYPE_FIELDS_MAX: usize = 10_000;
/// Limit on the length of a name. Columns and steps copy their names, and not all copies are counted.
pub(crate) const NAME_BYTES_MAX: usize = 255;

thread_local! {
    static BUDGET: Cell<Option<Budget>> = const { Cell::new(None) };
}

#[derive(Clone, Copy)]
struct Budget {
    live_bytes: usize,
    total_bytes: usize,
    at: Location,
}

/// An exceeded limit, and the script position that was being planned.
pub(crate) struct Exceeded {
    pub(crate) limit: Limit,
    pub(crate) at: Location,
}

pub(crate) enum Limit {
    Memory,
    TypeFields,
    NameLength,
}

/// An amount of memory that counts against the budget until this value is dropped. A clone counts again. All
/// reservations compare as equal, so that they do not affect the equality of expressions.
#[derive(Debug)]
pub(crate) struct MemoryReservation(usize);

impl MemoryReservation {
    pub(crate) fn new(bytes: usize) -> MemoryReservation {
        retain(bytes);
        MemoryReservation(bytes)
    }
}

impl Clone for MemoryReservation {
    fn clone(&self) -> MemoryReservation {
        MemoryReservation::new(self.0)
    }
}

impl PartialEq for MemoryReservation {
    fn eq(&self, _: &MemoryReservation) -> bool {
        true
    }
}

impl Drop for MemoryReservation {
    fn drop(&mut self) {
        update(|budget| budget.live_bytes = budget.live_bytes.saturating_sub(self.0));
    }
}

/// Runs `plan` within the budget.
pub(crate) fn with_budget<T>(plan: impl FnOnce() -> T) -> Result<T, Exceeded> {
    BUDGET.set(Some(Budget {
        live_bytes: 0,
        total_bytes: 0,
        at: Location::new(1, 1),
    }));
    let planned = catch_unwind(AssertUnwindSafe(plan));
    disable();
    planned.map_err(|payload| *payload.downcast().unwrap_or_else(|panic| resume_unwind(panic)))
}

/// Stops counting, until the next [`with_budget`].
pub(crate) fn disable() {
    BUDGET.set(None);
}

pub(super) fn is_active() -> bool {
    BUDGET.get().is_some()
}

pub(crate) fn set_position(location: Location) {
    if location.line > 0 {
        update(|budget| budget.at = location);
    }
}

/// Counts memory that stays allocated until planning ends.
pub(crate) fn retain(bytes: usize) {
    let budget = update(|budget| {
        budget.live_bytes += bytes;
        budget.total_bytes += bytes;
    });
    if budget.is_some_and(|budget| budget.live_bytes > LIVE_BYTES_MAX || budget.total_bytes > TOTAL_BYTES_MAX) {
        exceed(Limit::Memory);
    }
}

/// Counts the copies that planning makes of a name. A short name is covered by the expression of its column.
pub(crate) fn retain_name(name: &str) {
    retain(4 * name.len().saturating_sub(64));
}

pub(crate) fn check_name(name: &str) {
    if name.len() > NAME_BYTES_MAX {
        exceed(Limit::NameLength);
    }
}

/// Limits the number of fields in a type. Nested types share memory, so `ROW(r, r)` doubles a type almost for free.
pub(super) fn check_type(data_type: &DataType) {
    fn fields(data_type: &DataType) -> usize {
        match data_type {
            DataType::Struct(row) => row.iter().map(|field| 1 + fields(field.data_type())).sum(),
            DataType::List(element) => 1 + fields(element.data_type()),
            _ => 0,
        }
    }
    if is_active() && data_type.is_nested() {
        let count = fields(data_type);
        if count > TYPE_FIELDS_MAX {
            exceed(Limit::TypeFields);
        }
        drop(MemoryReservation::new(count * size_of::<DataType>()));
    }
}

fn update(change: impl FnOnce(&mut Budget)) -> Option<Budget> {
    let mut budget = BUDGET.get()?;
    change(&mut budget);
    BUDGET.set(Some(budget));
    Some(budget)
}

fn exceed(limit: Limit) {
    if let Some(Budget { at, .. }) = BUDGET.take() {
        // Unlike `panic!`, this does not run the panic hook, so nothing is printed.
        resume_unwind(Box::new(Exceeded { limit, at }));
    }
}
