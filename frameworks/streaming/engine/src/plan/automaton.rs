//! Row patterns, and their translation to a position automaton whose transitions are ordered by preference.
//!
//! A pattern is a regular expression over *variables*, each of which stands for the rows that satisfy its condition.
//! Each occurrence of a variable becomes a state. Preference follows the SQL standard and Perl: `|` prefers its left
//! side, a greedy quantifier prefers another iteration, and an optional iteration without rows ends the repetition.

use std::collections::HashSet;

/// Limit on the variables of a pattern, so that a set of them fits into [`Variables`].
pub(crate) const VARIABLES_MAX: usize = 64;
/// Limit on the states of an automaton. A bounded quantifier copies the states of its operand.
const STATES_MAX: u64 = 1_000;

/// A set of variables, with one bit for each.
pub(crate) type Variables = u64;

/// The syntax tree of a pattern.
#[derive(Debug, Clone)]
pub(crate) enum Regex {
    Variable(usize),
    Sequence(Vec<Regex>),
    Alternatives(Vec<Regex>),
    Repeat(Box<Regex>, Quantifier),
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Quantifier {
    pub(crate) min: u32,
    pub(crate) max: Option<u32>,
    pub(crate) is_greedy: bool,
}

/// The target of a transition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Target {
    State(u32),
    /// The end of the pattern or, during construction, of a subexpression.
    End,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct State {
    /// The variable whose condition a row must satisfy in this state.
    pub(crate) variable: usize,
    /// The transitions after such a row, best first.
    pub(crate) next: Vec<Target>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Automaton {
    pub(crate) states: Vec<State>,
    /// The initial states, best first. Never contains [`Target::End`].
    pub(crate) first: Vec<Target>,
}

impl Regex {
    /// Returns an upper bound on the number of states.
    fn size(&self) -> Result<u64, String> {
        match self {
            Regex::Variable(VARIABLES_MAX..) => Err(format!("a pattern can have at most {VARIABLES_MAX} variables")),
            Regex::Variable(_) => Ok(1),
            Regex::Sequence(parts) | Regex::Alternatives(parts) => {
                let add = |sum: u64, part: &Regex| Ok(sum.saturating_add(part.size()?));
                parts.iter().try_fold(0, add)
            }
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
}

impl Automaton {
    /// Compiles a pattern. Fails if it is too large, or can match without any row.
    pub(crate) fn new(regex: &Regex) -> Result<Automaton, String> {
        if regex.size()? > STATES_MAX {
            return Err(format!(
                "pattern is too large: with its quantifiers expanded, it has more than {STATES_MAX} variables"
            ));
        }
        let mut states = Vec::new();
        let first = compile(regex, &mut states);
        if first.contains(&Target::End) {
            return Err("pattern can match without any row; make at least one variable mandatory".to_owned());
        }
        Ok(Automaton { states, first })
    }

    /// The variables of the states among `targets`.
    fn variables<'a>(&self, targets: impl IntoIterator<Item = &'a Target>) -> Variables {
        targets.into_iter().fold(0, |variables, target| match target {
            Target::State(state) => variables | 1 << self.states[*state as usize].variable,
            Target::End => variables,
        })
    }

    /// The variables that the first row of a match can have.
    pub(crate) fn first_variables(&self) -> Variables {
        self.variables(&self.first)
    }

    /// The variables that the other rows of a match can have.
    pub(crate) fn later_variables(&self) -> Variables {
        self.variables(self.states.iter().flat_map(|state| &state.next))
    }

    /// The variables that the last row of a match can have.
    pub(crate) fn last_variables(&self) -> Variables {
        let last = self.states.iter().filter(|state| state.next.contains(&Target::End));
        last.fold(0, |variables, state| variables | 1 << state.variable)
    }

    /// Returns true if a match can have any number of rows. States are numbered so that only loops lead backwards.
    pub(crate) fn has_loop(&self) -> bool {
        (0..).zip(&self.states).any(|(number, state): (u32, _)| {
            let leads_back = |target: &Target| matches!(target, Target::State(next) if *next <= number);
            state.next.iter().any(leads_back)
        })
    }

    /// The least number of rows that a match has before a row of one of `variables`, counted up to `limit`.
    pub(crate) fn rows_before(&self, variables: Variables, limit: usize) -> usize {
        let mut seen: HashSet<Target> = self.first.iter().copied().collect();
        let mut level = self.first.clone();
        for rows in 0..limit {
            if self.variables(&level) & variables != 0 {
                return rows;
            }
            let next = level.iter().flat_map(|target| match target {
                Target::State(state) => &self.states[*state as usize].next[..],
                Target::End => &[],
            });
            level = next.copied().filter(|target| seen.insert(*target)).collect();
        }
        limit
    }
}

/// Appends the states of a subexpression, and returns its initial transitions.
fn compile(regex: &Regex, states: &mut Vec<State>) -> Vec<Target> {
    match regex {
        Regex::Variable(variable) => {
            states.push(State {
                variable: *variable,
                next: vec![Target::End],
            });
            vec![Target::State(states.len() as u32 - 1)]
        }
        Regex::Alternatives(parts) => distinct(parts.iter().flat_map(|part| compile(part, states))),
        Regex::Sequence(parts) => {
            let pieces = parts
                .iter()
                .map(|part| CompiledElement::compile(part, None, states))
                .collect();
            chain(pieces, vec![Target::End], states)
        }
        Regex::Repeat(operand, Quantifier { min, max, is_greedy }) => {
            let optional = |copy: u32| (copy >= *min).then_some(*is_greedy);
            let copies = (0..max.unwrap_or(*min)).map(|copy| CompiledElement::compile(operand, optional(copy), states));
            let pieces = copies.collect();
            let mut rest = vec![Target::End];
            if max.is_none() {
                let body = CompiledElement::compile(operand, Some(*is_greedy), states);
                body.connect(&body.first, states);
                rest = body.first;
            }
            chain(pieces, rest, states)
        }
    }
}

/// A compiled element of a sequence, or an iteration of a repetition.
struct CompiledElement {
    states: std::ops::Range<usize>,
    first: Vec<Target>,
    /// True for an optional iteration. If it has no rows, the further iterations are skipped too.
    is_optional: bool,
}

impl CompiledElement {
    /// `is_greedy` is `None` for a mandatory piece.
    fn compile(regex: &Regex, is_greedy: Option<bool>, states: &mut Vec<State>) -> CompiledElement {
        let start = states.len();
        let mut first = compile(regex, states);
        match is_greedy {
            Some(true) => first.push(Target::End),
            Some(false) => first.insert(0, Target::End),
            None => {}
        }
        CompiledElement {
            states: start..states.len(),
            first: distinct(first),
            is_optional: is_greedy.is_some(),
        }
    }

    /// Redirects the transitions that leave this piece to `next`.
    fn connect(&self, next: &[Target], states: &mut [State]) {
        for state in &mut states[self.states.clone()] {
            state.next = replace_end(&state.next, next);
        }
    }
}

/// Connects each piece to the next, and the last one to `rest`. Returns the initial transitions.
fn chain(pieces: Vec<CompiledElement>, rest: Vec<Target>, states: &mut [State]) -> Vec<Target> {
    pieces.into_iter().rfold(rest, |rest, piece| {
        piece.connect(&rest, states);
        match piece.is_optional {
            true => piece.first,
            false => replace_end(&piece.first, &rest),
        }
    })
}

fn replace_end(targets: &[Target], next: &[Target]) -> Vec<Target> {
    match targets.iter().position(|target| *target == Target::End) {
        Some(end) => distinct([&targets[..end], next, &targets[end + 1..]].concat()),
        None => targets.to_vec(),
    }
}

/// Removes duplicate targets. Keeps the first occurrence, which has the highest preference.
fn distinct(targets: impl IntoIterator<Item = Target>) -> Vec<Target> {
    let mut seen = [false; STATES_MAX as usize + 1];
    let index = |target: &Target| match target {
        Target::State(state) => *state as usize + 1,
        Target::End => 0,
    };
    let is_new = |target: &Target| !std::mem::replace(&mut seen[index(target)], true);
    targets.into_iter().filter(is_new).collect()
}
