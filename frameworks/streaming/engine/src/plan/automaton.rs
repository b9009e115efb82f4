//! Row patterns, and their translation to a Thompson automaton whose transitions are ordered by preference.
//!
//! A pattern is a regular expression over *variables*, each of which stands for the rows that satisfy its condition.
//! The size of the automaton is linear in that of the pattern with its quantifiers and permutations expanded.
//! Preference follows the SQL standard and Perl: `|` prefers its left side, a greedy quantifier prefers another
//! iteration, and an optional iteration without rows ends the repetition.

use crate::expr::budget::MemoryReservation;

/// Limit on the variables of a pattern, so that a set of them fits into [`Variables`].
pub(crate) const VARIABLES_MAX: usize = 64;
/// Limit on the occurrences of variables, anchors and empty patterns. A bounded quantifier copies its operand.
const OCCURRENCES_MAX: u64 = 1_000;

/// A set of variables, with one bit for each.
pub(crate) type Variables = u64;

/// The syntax tree of a pattern.
#[derive(Debug, Clone)]
pub(crate) enum Regex {
    Variable(usize),
    /// `^`
    PartitionStart,
    /// `$`
    PartitionEnd,
    Sequence(Vec<Regex>),
    Alternatives(Vec<Regex>),
    /// The parts in any order. The orders are preferred lexicographically.
    Permutation(Vec<Regex>),
    /// `{- ... -}`: rows that ALL ROWS PER MATCH does not emit.
    Exclusion(Box<Regex>),
    Repeat(Box<Regex>, Quantifier),
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Quantifier {
    pub(crate) min: u32,
    pub(crate) max: Option<u32>,
    pub(crate) is_greedy: bool,
}

/// A state of the automaton. Each `u32` is the index of a following state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum State {
    /// Consumes a row that satisfies the condition of the variable.
    Row {
        variable: u8,
        is_excluded: bool,
        next: u32,
    },
    /// Continues in both states, and prefers the first.
    Split(u32, u32),
    PartitionStart(u32),
    PartitionEnd(u32),
    /// Starts an optional iteration that can be empty.
    Enter(u32),
    /// Finishes such an iteration. It continues with `again` if the iteration has rows, and otherwise with `exit`.
    Leave {
        again: u32,
        exit: u32,
    },
    Accept,
}

/// The static properties of the matches of a pattern.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Shape {
    /// The variables that the first row can have.
    pub(crate) first: Variables,
    /// The variables that the other rows can have.
    pub(crate) later: Variables,
    /// The variables that the last row can have.
    pub(crate) last: Variables,
    /// The least number of rows.
    pub(crate) rows_min: usize,
    /// True if there is no limit on the number of rows.
    pub(crate) has_loop: bool,
    /// True if every match ends with its partition.
    pub(crate) requires_end: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Automaton {
    pub(crate) states: Vec<State>,
    pub(crate) initial: u32,
    pub(crate) shape: Shape,
    /// For each variable, a lower bound on the rows that a match has before a row of that variable.
    offsets: Vec<usize>,
    memory: MemoryReservation,
}

impl Regex {
    /// Returns the number of occurrences in the expanded pattern.
    fn size(&self) -> Result<u64, String> {
        let sum = |parts: &[Regex]| {
            let add = |sum: u64, part: &Regex| part.size().map(|size| sum.saturating_add(size));
            parts.iter().try_fold(0, add).map(|sum| sum.max(1))
        };
        match self {
            Regex::Variable(VARIABLES_MAX..) => Err(format!("a pattern can have at most {VARIABLES_MAX} variables")),
            Regex::Variable(_) | Regex::PartitionStart | Regex::PartitionEnd => Ok(1),
            Regex::Sequence(parts) | Regex::Alternatives(parts) => sum(parts),
            Regex::Permutation(parts) => Ok((1..=parts.len() as u64).fold(sum(parts)?, u64::saturating_mul)),
            Regex::Exclusion(operand) => operand.size(),
            Regex::Repeat(
                _,
                Quantifier {
                    min, max: Some(max), ..
                },
            ) if min > max => Err(format!(
                "the minimum of a quantifier, {min}, is greater than its maximum, {max}"
            )),
            Regex::Repeat(operand, Quantifier { min, max, .. }) => {
                let copies = max.map_or(u64::from(*min) + 1, u64::from);
                Ok(operand.size()?.saturating_mul(copies.max(1)))
            }
        }
    }

    /// Also lowers the `offsets` of the variables, given that at least `before` rows precede this subexpression.
    fn shape(&self, before: usize, offsets: &mut [usize]) -> Shape {
        match self {
            Regex::Variable(variable) => {
                offsets[*variable] = offsets[*variable].min(before);
                Shape {
                    first: 1 << variable,
                    last: 1 << variable,
                    rows_min: 1,
                    ..Shape::default()
                }
            }
            Regex::PartitionStart | Regex::Repeat(_, Quantifier { max: Some(0), .. }) => Shape::default(),
            Regex::PartitionEnd => Shape {
                requires_end: true,
                ..Shape::default()
            },
            Regex::Sequence(parts) => parts.iter().fold(Shape::default(), |shape, part| {
                shape.then(part.shape(before + shape.rows_min, offsets))
            }),
            Regex::Alternatives(parts) => {
                let shapes = parts.iter().map(|part| part.shape(before, offsets));
                shapes.reduce(Shape::or).unwrap_or_default()
            }
            Regex::Permutation(parts) => {
                let shapes = parts.iter().map(|part| part.shape(before, offsets));
                let both_orders = |one: Shape, other: Shape| one.then(other).or(other.then(one));
                shapes.reduce(both_orders).unwrap_or_default()
            }
            Regex::Exclusion(operand) => operand.shape(before, offsets),
            Regex::Repeat(operand, Quantifier { min, max, .. }) => {
                let once = operand.shape(before, offsets);
                Shape {
                    rows_min: once.rows_min * *min as usize,
                    has_loop: once.has_loop || max.is_none() && once.first != 0,
                    requires_end: once.requires_end && *min > 0,
                    ..if *max == Some(1) { once } else { once.then(once) }
                }
            }
        }
    }
}

impl Shape {
    fn then(self, next: Shape) -> Shape {
        let only_if = |condition: bool, variables: Variables| if condition { variables } else { 0 };
        Shape {
            first: self.first | only_if(self.rows_min == 0, next.first),
            later: self.later | next.later | only_if(self.first != 0, next.first),
            last: next.last | only_if(next.rows_min == 0, self.last),
            rows_min: self.rows_min + next.rows_min,
            has_loop: self.has_loop || next.has_loop,
            requires_end: self.requires_end || next.requires_end,
        }
    }

    fn or(self, other: Shape) -> Shape {
        Shape {
            first: self.first | other.first,
            later: self.later | other.later,
            last: self.last | other.last,
            rows_min: self.rows_min.min(other.rows_min),
            has_loop: self.has_loop || other.has_loop,
            requires_end: self.requires_end && other.requires_end,
        }
    }
}

impl Automaton {
    /// Returns true if every match passes a greedy loop over a variable without a condition. Another iteration is then
    /// always possible and preferred, so no match is final before its partition ends.
    pub(crate) fn always_prefers_more_rows(&self, defined: Variables) -> bool {
        let takes_every_row = |split: u32, first: u32| {
            let state = self.states[first as usize];
            matches!(state, State::Row { variable, next, .. } if next == split && defined & 1 << variable == 0)
        };
        let (mut is_seen, mut pending) = (vec![false; self.states.len()], vec![self.initial]);
        while let Some(index) = pending.pop() {
            match self.states[index as usize] {
                _ if std::mem::replace(&mut is_seen[index as usize], true) => {}
                State::Accept => return false,
                State::Split(first, _) if takes_every_row(index, first) => {}
                State::Split(one, other)
                | State::Leave {
                    again: one,
                    exit: other,
                } => pending.extend([one, other]),
                State::Row { next, .. }
                | State::PartitionStart(next)
                | State::PartitionEnd(next)
                | State::Enter(next) => {
                    pending.push(next);
                }
            }
        }
        true
    }

    /// Compiles a pattern. Fails if it is too large.
    pub(crate) fn new(regex: &Regex) -> Result<Automaton, String> {
        if regex.size()? > OCCURRENCES_MAX {
            return Err(format!(
                "pattern is too large: with its quantifiers and permutations expanded, it has more than \
                 {OCCURRENCES_MAX} variables"
            ));
        }
        let mut compiler = Compiler {
            states: vec![State::Accept],
            is_excluded: false,
        };
        let initial = compiler.compile(regex, 0);
        let mut offsets = vec![usize::MAX; VARIABLES_MAX];
        Ok(Automaton {
            initial,
            shape: regex.shape(0, &mut offsets),
            offsets,
            memory: MemoryReservation::new(size_of_val(&compiler.states[..])),
            states: compiler.states,
        })
    }

    /// A lower bound on the rows that a match has before a row of one of `variables`.
    pub(crate) fn rows_before(&self, variables: Variables) -> usize {
        let offsets = self.offsets.iter().enumerate();
        let offsets = offsets.filter(|(variable, _)| variables >> variable & 1 == 1);
        offsets.map(|(_, offset)| *offset).min().unwrap_or(usize::MAX)
    }

    pub(crate) fn has_start_anchor(&self) -> bool {
        self.states
            .iter()
            .any(|state| matches!(state, State::PartitionStart(_)))
    }

    pub(crate) fn has_end_anchor(&self) -> bool {
        self.states.iter().any(|state| matches!(state, State::PartitionEnd(_)))
    }

    pub(crate) fn has_exclusion(&self) -> bool {
        let is_excluded = |state: &State| matches!(state, State::Row { is_excluded: true, .. });
        self.states.iter().any(is_excluded)
    }
}

/// Builds the states from the end of the pattern to its start.
struct Compiler {
    states: Vec<State>,
    /// True inside an exclusion.
    is_excluded: bool,
}

impl Compiler {
    fn push(&mut self, state: State) -> u32 {
        self.states.push(state);
        self.states.len() as u32 - 1
    }

    /// Adds the states of a subexpression that is followed by `next`. Returns its initial state.
    fn compile(&mut self, regex: &Regex, next: u32) -> u32 {
        match regex {
            Regex::Variable(variable) => self.push(State::Row {
                variable: *variable as u8,
                is_excluded: self.is_excluded,
                next,
            }),
            Regex::PartitionStart => self.push(State::PartitionStart(next)),
            Regex::PartitionEnd => self.push(State::PartitionEnd(next)),
            Regex::Sequence(parts) => self.sequence(parts.iter(), next),
            Regex::Alternatives(parts) => {
                let branches = parts.iter().map(|part| self.compile(part, next)).collect();
                self.choice(branches)
            }
            Regex::Permutation(parts) => {
                let branch = |order: Vec<usize>| self.sequence(order.iter().map(|index| &parts[*index]), next);
                let branches = permutations(parts.len()).into_iter().map(branch).collect();
                self.choice(branches)
            }
            Regex::Exclusion(operand) => {
                let outer = std::mem::replace(&mut self.is_excluded, true);
                let initial = self.compile(operand, next);
                self.is_excluded = outer;
                initial
            }
            Regex::Repeat(operand, quantifier) => self.repeat(operand, *quantifier, next),
        }
    }

    fn sequence<'a>(&mut self, parts: impl DoubleEndedIterator<Item = &'a Regex>, next: u32) -> u32 {
        parts.rfold(next, |next, part| self.compile(part, next))
    }

    /// Joins branches, of which the first is preferred.
    fn choice(&mut self, branches: Vec<u32>) -> u32 {
        let branches = branches.into_iter().rev();
        let joined = branches.reduce(|others, branch| self.push(State::Split(branch, others)));
        joined.expect("a choice has a branch")
    }

    fn repeat(&mut self, operand: &Regex, Quantifier { min, max, is_greedy }: Quantifier, exit: u32) -> u32 {
        let optional_count = max.map_or(1, |max| max - min);
        let can_be_empty = optional_count > 0 && operand.shape(0, &mut [0; VARIABLES_MAX]).rows_min == 0;
        let mut rest = exit;
        for _ in 0..optional_count {
            let split = self.push(State::Accept);
            let again = if max.is_none() { split } else { rest };
            let iteration = match can_be_empty {
                true => {
                    let leave = self.push(State::Leave { again, exit });
                    let body = self.compile(operand, leave);
                    self.push(State::Enter(body))
                }
                false => self.compile(operand, again),
            };
            self.states[split as usize] = match is_greedy {
                true => State::Split(iteration, exit),
                false => State::Split(exit, iteration),
            };
            rest = split;
        }
        (0..min).fold(rest, |rest, _| self.compile(operand, rest))
    }
}

/// All orders of `0..count`, sorted lexicographically.
fn permutations(count: usize) -> Vec<Vec<usize>> {
    (0..count).fold(vec![Vec::new()], |prefixes, _| {
        let extensions = prefixes.iter().flat_map(|prefix: &Vec<usize>| {
            let unused = (0..count).filter(|index| !prefix.contains(index));
            unused.map(|index| [&prefix[..], &[index]].concat())
        });
        extensions.collect()
    })
}
