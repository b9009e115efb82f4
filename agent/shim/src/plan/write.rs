//! Encoding of the setup steps in a container's launch plan. The agent uses it.

use super::codec::write_step;
use super::{InteriorNul, Step};

/// An encoded list of steps, to which more can be appended.
#[derive(Clone, Debug, Default)]
pub struct Steps {
    pub(super) bytes: Vec<u8>,
    pub(super) count: u32,
}

impl Steps {
    pub fn push(&mut self, step: &Step<'_>) {
        self.count += 1;
        write_step(step, &mut self.bytes);
    }

    pub fn append(&mut self, other: &Steps) {
        self.bytes.extend(&other.bytes);
        self.count += other.count;
    }
}

pub(super) fn put_u32(bytes: &mut Vec<u8>, values: &[u32]) {
    for value in values {
        bytes.extend(value.to_le_bytes());
    }
}

pub(super) fn put_text(bytes: &mut Vec<u8>, text: &[u8]) -> Result<(), InteriorNul> {
    if text.contains(&0) {
        return Err(InteriorNul);
    }
    put_u32(bytes, &[text.len() as u32]);
    bytes.extend(text);
    bytes.push(0);
    Ok(())
}
