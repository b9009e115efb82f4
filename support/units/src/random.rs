//! SplitMix64, a seeded pseudo-random number generator (Steele, Lea, Flood: Fast splittable pseudorandom number
//! generators, 2014). It is not cryptographically secure.

/// The increment of the state.
const GAMMA: u64 = 0x9E37_79B9_7F4A_7C15;

/// Returns the first number of the sequence with this seed. It also serves as a hash of the seed.
#[inline]
pub fn splitmix(seed: u64) -> u64 {
    let mixed = seed.wrapping_add(GAMMA);
    let mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    mixed ^ (mixed >> 31)
}

/// The generator.
#[derive(Debug, Clone)]
pub struct SplitMix64(u64);

impl SplitMix64 {
    /// Creates a generator. Equal seeds give equal sequences.
    #[inline]
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns the next number.
    #[inline]
    pub fn next_u64(&mut self) -> u64 {
        let number = splitmix(self.0);
        self.0 = self.0.wrapping_add(GAMMA);
        number
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sequence_is_that_of_the_reference_implementation() {
        let mut random = SplitMix64::new(0);
        assert_eq!(random.next_u64(), 0xE220_A839_7B1D_CDAF);
        assert_eq!(random.next_u64(), 0x6E78_9E6A_A1B9_65F4);
    }
}
