//! Which rows did not go on, and why: how many for each reason, and the first of them.

/// The reasons of one worker that are told one by one. What comes on top is counted together.
const REASONS_MAX: usize = 64;
const OTHERS: &str = "other reasons";

/// Rows that did not go on at a vertex, for one reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Loss {
    /// The vertex.
    pub vertex: String,
    /// Why, in words that are the same for the same kind of fault.
    pub reason: String,
    /// How many rows or records.
    pub rows: u64,
    /// The first of them: where it was, or what it was.
    pub first: String,
}

impl Loss {
    /// The reason of rows that came too late for what they belong to.
    pub const LATE: &str = "late";
    /// The reason of rows that lie in no window, because they have no event time.
    pub const TIMELESS: &str = "no event time";
    /// The reason of rows of a table that went on with NULL in place of a value.
    pub const UNKNOWN_VALUE: &str = crate::operator::UNKNOWN_VALUE;
}

/// Adds up what was lost.
#[derive(Debug, Default)]
pub struct Losses {
    losses: Vec<Loss>,
    changed: bool,
}

impl Losses {
    /// Counts more rows. `first` is asked for where there was none before.
    pub fn add(&mut self, vertex: &str, reason: &str, rows: u64, first: impl FnOnce() -> String) {
        self.changed = true;
        let reason = if self.losses.len() < REASONS_MAX || self.find(vertex, reason).is_some() {
            reason
        } else {
            OTHERS
        };
        match self.find(vertex, reason) {
            Some(place) => self.losses[place].rows += rows,
            None => self.losses.push(Loss {
                vertex: vertex.to_owned(),
                reason: reason.to_owned(),
                rows,
                first: first(),
            }),
        }
    }

    fn find(&self, vertex: &str, reason: &str) -> Option<usize> {
        let is_it = |loss: &Loss| loss.vertex == vertex && loss.reason == reason;
        self.losses.iter().position(is_it)
    }

    /// All of them, if there were more since this was asked before.
    pub fn take_changed(&mut self) -> Option<Vec<Loss>> {
        std::mem::take(&mut self.changed).then(|| self.losses.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reason_has_its_first_row_and_there_are_not_too_many() {
        let mut losses = Losses::default();
        losses.add("a", "odd", 2, || "1".to_owned());
        losses.add("a", "odd", 3, || unreachable!());
        for number in 0..2 * REASONS_MAX {
            losses.add("b", &number.to_string(), 1, || number.to_string());
        }
        let found = losses.take_changed().unwrap();
        assert_eq!((found[0].rows, &*found[0].first), (5, "1"));
        let others = found.last().unwrap();
        assert_eq!((&*others.reason, found.len()), (OTHERS, REASONS_MAX + 1));
        assert_eq!(
            found.iter().map(|loss| loss.rows).sum::<u64>(),
            5 + 2 * REASONS_MAX as u64
        );
        assert_eq!(losses.take_changed(), None);
    }
}
