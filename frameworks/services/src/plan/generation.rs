//! The order of an instance's volume sets.
//!
//! The order is encoded in the id of a set, which is part of its volume ids. So it is known even for volumes of which
//! the scheduler has no record.

use super::Millis;

/// The position of a volume set among those of its instance. The random ids of older releases come first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Generation {
    /// When the instance started with empty volumes. It grows with each replacement, even if the clock does not.
    pub created_ms: Millis,
    /// The number of times that the data was moved to another agent.
    pub moves: u16,
}

impl Generation {
    /// Parses the id of a volume set.
    pub fn of(id: &str) -> Self {
        let parsed = || {
            Some(Self {
                created_ms: Millis::from_str_radix(id.get(..11)?, 16).ok()?,
                moves: u16::from_str_radix(id.get(11..14)?, 16).ok()?,
            })
        };
        parsed().filter(|_| id.len() == 18).unwrap_or_default()
    }

    /// The id of a volume set of this generation.
    pub fn id(self, random: u16) -> String {
        format!("{:011x}{:03x}{random:04x}", self.created_ms, self.moves)
    }

    /// The generation of the target of a move.
    pub fn moved(self) -> Self {
        let moves = (self.moves + 1).min(0xfff);
        Self { moves, ..self }
    }
}
