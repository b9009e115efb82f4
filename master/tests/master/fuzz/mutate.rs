//! Random input mutation, deterministic for a given seed.

use proffer_units::random::SplitMix64;

#[derive(Debug)]
pub(crate) struct Random(SplitMix64);

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        Self(SplitMix64::new(seed))
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a number below `end`, or 0 if `end` is 0.
    pub(crate) fn below(&mut self, end: usize) -> usize {
        (self.next() % end.max(1) as u64) as usize
    }

    pub(crate) fn one_of<'a, T: ?Sized>(&mut self, list: &[&'a T]) -> &'a T {
        list[self.below(list.len())]
    }
}

/// Returns a corpus input with up to four mutations. `words` is the dictionary of replacement values.
pub(crate) fn mutated(corpus: &[&[u8]], words: &[&[u8]], random: &mut Random) -> Vec<u8> {
    let mut input = random.one_of(corpus).to_vec();
    for _ in 0..random.below(5) {
        let start = random.below(input.len() + 1);
        let end = (start + random.below(8)).min(input.len());
        match random.below(6) {
            0 if start < input.len() => input[start] ^= 1 << random.below(8),
            1 => drop(input.drain(start..end)),
            2 => drop(input.splice(start..end, random.one_of(words).iter().copied())),
            3 => replace_word(&mut input, random.one_of(words), start),
            4 => {
                let other = random.one_of(corpus);
                let from = random.below(other.len());
                let piece = &other[from..(from + random.below(40)).min(other.len())];
                drop(input.splice(start..start, piece.iter().copied()));
            }
            _ => {
                let piece = input[start..end].to_vec();
                drop(input.splice(start..start, piece.repeat(random.below(4))));
            }
        }
    }
    input
}

/// Replaces a whole JSON value with `word`, so that the input is more likely to stay valid JSON.
fn replace_word(input: &mut Vec<u8>, word: &[u8], from: usize) {
    let is_edge = |byte: &u8| b",:[]{} ".contains(byte);
    let Some(start) = input[from..].iter().position(is_edge).map(|edge| from + edge + 1) else {
        return;
    };
    let end = input[start..]
        .iter()
        .position(is_edge)
        .map_or(input.len(), |edge| start + edge);
    drop(input.splice(start..end, word.iter().copied()));
}
