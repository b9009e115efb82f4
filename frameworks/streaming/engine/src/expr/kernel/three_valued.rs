//! Three-valued logic: TRUE, FALSE and NULL, which means unknown.

use arrow_array::{Array, BooleanArray};
use arrow_buffer::{BooleanBuffer, NullBuffer};

/// Evaluates `IS TRUE` or `IS FALSE`, depending on `truth`. NULL is neither.
pub(super) fn is(condition: &BooleanArray, truth: bool) -> BooleanBuffer {
    let values = match truth {
        true => condition.values().clone(),
        false => !condition.values(),
    };
    match condition.nulls() {
        Some(nulls) => &values & nulls.inner(),
        None => values,
    }
}

pub(super) fn is_not_null(array: &dyn Array) -> BooleanBuffer {
    let nulls = array.logical_nulls();
    nulls.map_or_else(|| BooleanBuffer::new_set(array.len()), NullBuffer::into_inner)
}

pub(super) fn not(condition: &BooleanArray) -> BooleanArray {
    BooleanArray::new(!condition.values(), condition.nulls().cloned())
}

pub(super) fn and(left: &BooleanArray, right: &BooleanArray) -> BooleanArray {
    BooleanArray::new(left.values() & right.values(), result_nulls(left, right, false))
}

pub(super) fn or(left: &BooleanArray, right: &BooleanArray) -> BooleanArray {
    BooleanArray::new(left.values() | right.values(), result_nulls(left, right, true))
}

/// Returns the null mask of AND or OR. A result is not NULL if neither side is NULL, or if one side has the `absorbing`
/// value: FALSE for AND, TRUE for OR.
fn result_nulls(left: &BooleanArray, right: &BooleanArray, absorbing: bool) -> Option<NullBuffer> {
    let both = NullBuffer::union(left.nulls(), right.nulls())?;
    Some(NullBuffer::new(
        both.inner() | &(&is(left, absorbing) | &is(right, absorbing)),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds an array: `t` is TRUE and `f` is FALSE. `T` and `F` are NULLs whose value bit is set or clear.
    fn truths(letters: &str) -> BooleanArray {
        let values = letters.chars().map(|letter| letter.eq_ignore_ascii_case(&'t'));
        let known = letters.chars().map(char::is_lowercase);
        BooleanArray::new(values.collect(), Some(known.collect()))
    }

    #[test]
    fn null_propagates_unless_the_other_operand_is_absorbing() {
        let (left, right) = (truths("ttttffffTTTTFFFF"), truths("tfTFtfTFtfTFtfTF"));
        assert_eq!(and(&left, &right), truths("tfFFffffFfFFFfFF"));
        assert_eq!(or(&left, &right), truths("tttttfFFtFFFtFFF"));
        assert_eq!(not(&right.slice(0, 4)), truths("ftFF"));
    }
}
