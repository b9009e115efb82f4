//! Sets of task indices, written as ranges: `1-100,250`.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use proffer_proto::resources::Ranges;
use serde::{Deserialize, Serialize};

/// A set of task indices. Its size in memory and as text depends only on the number of ranges.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(crate) struct Indices(Ranges);

impl Indices {
    pub(crate) fn range(range: RangeInclusive<u32>) -> Self {
        let interval = ((*range.start()).into(), (*range.end()).into());
        Self(Ranges::from_intervals([interval]).unwrap_or_default())
    }

    pub(crate) fn one(index: u32) -> Self {
        Self(Ranges::of(index.into()))
    }

    pub(crate) fn len(&self) -> u64 {
        self.0.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn ranges(&self) -> impl ExactSizeIterator<Item = RangeInclusive<u32>> {
        // The casts are lossless, because every constructor takes `u32`.
        self.0.intervals().map(|(first, last)| first as u32..=last as u32)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = u32> {
        self.ranges().flatten()
    }

    pub(crate) fn add(&mut self, other: &Self) {
        self.0 = self.0.union(&other.0);
    }

    pub(crate) fn remove(&mut self, other: &Self) {
        self.0 = self.0.difference(&other.0);
    }

    pub(crate) fn within(&self, range: RangeInclusive<u32>) -> Self {
        Self(self.0.intersection(&Self::range(range).0))
    }

    /// The first ranges as text, with an ellipsis if there are more.
    pub(crate) fn abridged(&self, ranges_max: usize) -> String {
        let shown: Self = self.ranges().take(ranges_max).collect();
        let ellipsis = if self.ranges().len() > ranges_max { ",..." } else { "" };
        format!("{shown}{ellipsis}")
    }
}

impl FromIterator<RangeInclusive<u32>> for Indices {
    fn from_iter<T: IntoIterator<Item = RangeInclusive<u32>>>(ranges: T) -> Self {
        let ranges = ranges.into_iter().filter(|range| !range.is_empty());
        let intervals = ranges.map(|range| ((*range.start()).into(), (*range.end()).into()));
        Self(Ranges::from_intervals(intervals).unwrap_or_default())
    }
}

impl FromStr for Indices {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let number = |text: &str| text.trim().parse::<u32>().map_err(|_| "has an invalid number");
        let range = |part: &str| {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            let range = number(first)?..=number(last)?;
            (!range.is_empty()).then_some(range).ok_or("has a descending range")
        };
        text.split_terminator(',').map(range).collect()
    }
}

impl fmt::Display for Indices {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, range) in self.ranges().enumerate() {
            write!(f, "{}{}", if position == 0 { "" } else { "," }, range.start())?;
            if range.start() < range.end() {
                write!(f, "-{}", range.end())?;
            }
        }
        Ok(())
    }
}

impl From<Indices> for String {
    fn from(indices: Indices) -> Self {
        indices.to_string()
    }
}

impl TryFrom<String> for Indices {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn ranges_are_merged_and_sorted() {
        let indices: Indices = "9, 3-5,1-3,4294967295".parse().unwrap();
        assert_eq!((indices.to_string().as_str(), indices.len()), ("1-5,9,4294967295", 7));
        assert_eq!(indices.abridged(2), "1-5,9,...");
        for text in ["5-1", "1-", "-1", "1,,2", "a", "4294967296", "1-2-3"] {
            assert!(text.parse::<Indices>().is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn any_text_is_rejected_or_survives_a_round_trip(text in "([0-9]{1,10}|[-, +é]){0,9}") {
            if let Ok(indices) = text.parse::<Indices>() {
                prop_assert_eq!(indices.to_string().parse(), Ok(indices));
            }
        }
    }
}
