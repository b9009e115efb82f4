//! Joins: pairs the rows of two streams, or of a stream and a table.
//!
//! Rows stay in the batches in which they came, and are found by the hash of their key ([`kept`]). Pairs are made and
//! tested many at a time ([`pairs`]). A key with a NULL in it equals none.

mod kept;
mod pairs;
mod sides;
pub mod stream;
pub mod table;
#[cfg(test)]
mod tests;
pub mod updating;
pub mod versions;
pub mod window;

use crate::batch::SchemaRef;
use crate::expr::Expr;
use crate::plan::JoinKind;

/// What every join of two streams is told.
#[derive(Debug, Clone)]
pub struct Shape {
    /// The schemas of the left and the right input.
    pub inputs: [SchemaRef; 2],
    /// What comes out: the left columns, then the right ones.
    pub schema: SchemaRef,
    /// The columns of the keys, as many on each side.
    pub keys: [Vec<usize>; 2],
    /// What happens to rows without a partner.
    pub outer: JoinKind,
    /// What must also be TRUE, over the output's columns.
    pub condition: Option<Expr>,
}

impl Shape {
    fn pairs(&self) -> pairs::Pairs {
        let [left, right] = &self.inputs;
        let keys = [&*self.keys[0], &*self.keys[1]];
        pairs::Pairs::new([left, right], self.schema.clone(), keys, self.condition.clone())
    }

    /// Whether rows of a side are given out that have no partner.
    fn is_outer(&self, side: usize) -> bool {
        self.outer.is_outer(side)
    }
}
