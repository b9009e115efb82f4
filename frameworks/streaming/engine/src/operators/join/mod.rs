//! Join operators, between two streams or a stream and a table.
//!
//! Rows stay in their input batches, and are indexed by the hash of their key ([`buffer`]). Candidate pairs are built
//! and tested in batches ([`probe`]). A key that contains NULL matches nothing.

pub(crate) mod async_lookup;
mod async_operator;
mod buffer;
mod changelog_side;
pub(crate) mod deferred;
mod key_versions;
pub mod lookup;
mod lookup_cache;
mod probe;
mod sealed;
pub mod stream;
pub mod temporal;
#[cfg(test)]
mod tests;
pub mod updating;
pub mod window;

pub use self::async_operator::AsyncOperator;
use crate::batch::SchemaRef;
#[allow(deprecated)]
pub use crate::deprecated::{Shape, table, versions};
use crate::expr::Expr;
use crate::plan::JoinKind;

/// The parameters that all two-input joins share: the schemas, the key columns, the join type and the condition.
#[derive(Debug, Clone)]
pub struct JoinSpec {
    /// The schemas of the left and the right input.
    pub inputs: [SchemaRef; 2],
    /// The output schema: the left columns, then the right ones.
    pub schema: SchemaRef,
    /// The key columns of each side, equal in number.
    pub keys: [Vec<usize>; 2],
    /// Inner, left, right or full join.
    pub outer: JoinKind,
    /// An additional join condition over the output columns.
    pub condition: Option<Expr>,
}

impl JoinSpec {
    /// Returns true if the unmatched rows of `side` are emitted.
    fn is_outer(&self, side: usize) -> bool {
        self.outer.is_outer(side)
    }
}
