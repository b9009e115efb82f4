//! The [`AsyncOperator`] trait, for operators whose rows wait for an external system, such as a lookup table.

use crate::connect::{ConnectError, Waker};
use crate::operators::{OperatorError, Output};

/// An operator that accepts a batch at once, and completes its rows later, in order. It has one input and no snapshot
/// state. Its second output (index 1) carries dead letters. No method blocks.
///
/// Of the methods of [`Operator`](crate::operators::Operator), the worker calls `open`, `batch`, `is_ready` and
/// `state_bytes`.
pub trait AsyncOperator {
    /// Starts the background work, which must call `waker` whenever [`AsyncOperator::poll`] has something to do.
    fn start(&mut self, waker: Waker) -> Result<(), OperatorError>;

    /// Takes the responses that have arrived. Returns the error that keeps rows waiting, if there is one.
    fn poll(&mut self) -> Option<&ConnectError>;

    /// Emits the results of the completed rows at the front of the oldest pending batch. Returns their input row count.
    fn emit_completed(&mut self, output: &mut Output) -> Result<usize, OperatorError>;
}
