//! The regular expressions of constraints and affinities: their limits, and matching at a bounded cost.
//!
//! A Unicode class such as `\w` compiles to tens of KiB. So each class is first reduced to the *alphabet*: ASCII and the
//! characters that have occurred in the agents' values. That changes no result. One cache for the process holds each
//! compiled pattern, and its result for each value.

#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, HashMap};
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};

use proffer_proto::Rejection;
use proffer_proto::internal::pattern_cost::PatternCost;
use regex::RegexBuilder;
use regex_automata::nfa::thompson::pikevm::PikeVM;
use regex_automata::nfa::thompson::{Compiler, Config, WhichCaptures};
use regex_syntax::hir::{Capture, Class, ClassUnicode, ClassUnicodeRange, Hir, HirKind};

use crate::values::check_text;

/// The size limit of one pattern, in the units of [`PatternCost`].
const SIZE_MAX: u64 = 2_048;
/// The size limit of all patterns of one specification.
const TOTAL_SIZE_MAX: u64 = 4_096;
/// The least that a pattern counts towards the total, for the fixed cost of compiling it.
const SIZE_MIN: u64 = 16;

/// The limit of the `regex` crate, with which stored patterns were accepted.
const PROGRAM_BYTES_MAX: usize = 10 << 20;
const CACHE_BYTES_MAX: usize = 32 << 20;
/// The approximate memory of an entry of the cache, without its text and its program.
const ENTRY_BYTES: usize = 256;
/// The maximum number of values with cached results.
const VALUES_MAX: usize = 1 << 16;

/// The size limits of a pattern for the masters, compiled and as text. They are below those of every release.
const MASTER_PROGRAM_BYTES_MAX: usize = 64 << 10;
const MASTER_TEXT_BYTES_MAX: usize = 4 << 10;

static CACHE: LazyLock<Mutex<Cache>> = LazyLock::new(Mutex::default);

/// Checks the length and the syntax of a pattern, and compiles nothing. Stored specifications pass only this check.
pub fn check_syntax(field: &str, pattern: &str) -> Result<(), Rejection> {
    cost(field, pattern).map(drop)
}

/// The patterns of one new specification.
#[derive(Debug, Default)]
pub struct PatternBudget<'a> {
    /// Each attribute with a pattern that was counted.
    counted: BTreeSet<(&'a str, &'a str)>,
    size: u64,
}

impl<'a> PatternBudget<'a> {
    /// Checks the size of a pattern, and then that it compiles. A repeated pattern for the same attribute counts once.
    pub fn add(&mut self, field: &str, attribute: &'a str, pattern: &'a str) -> Result<(), Rejection> {
        if !self.counted.insert((attribute, pattern)) {
            return Ok(());
        }
        let size = cost(field, pattern)?.total();
        if size > SIZE_MAX {
            let problem = format!("is {pattern:?}, which has the size {size} with its repetitions expanded");
            let accepted = format!("a size of at most {SIZE_MAX}; write `+` or `*` in place of a large count");
            return Err(Rejection::new(field, problem, accepted));
        }
        self.size += size.max(SIZE_MIN);
        if self.size > TOTAL_SIZE_MAX {
            let problem = format!("brings the regular expressions to the size {}", self.size);
            let accepted = format!("a size of at most {TOTAL_SIZE_MAX} together; use fewer or shorter ones");
            return Err(Rejection::new(field, problem, accepted));
        }
        match cache().program(pattern) {
            Some(_) => Ok(()),
            None => Err(invalid(field, pattern)),
        }
    }
}

/// Returns true if the pattern matches the whole value. An invalid pattern matches nothing.
pub fn matches(pattern: &str, value: &str) -> bool {
    cache().matches(pattern, value)
}

/// A pattern in a form that the masters accept and compile cheaply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MasterPattern {
    /// The pattern as it is written.
    Unchanged,
    /// A pattern that agrees with it on ASCII values, and matches no value that it does not match.
    Ascii(String),
    Unavailable,
}

pub(crate) fn for_master(pattern: &str) -> MasterPattern {
    let mut cache = cache();
    if let Some(known) = &cache.entry(pattern).for_master {
        return known.clone();
    }
    let converted = convert_for_master(pattern).unwrap_or(MasterPattern::Unavailable);
    if let MasterPattern::Ascii(text) = &converted {
        cache.entry_bytes += text.len();
    }
    cache.entry(pattern).for_master.insert(converted).clone()
}

fn convert_for_master(pattern: &str) -> Option<MasterPattern> {
    // The masters reject `a)|(b`, which is valid only between parentheses.
    let cost = PatternCost::of(pattern).filter(|cost| cost.total() <= SIZE_MAX)?;
    let is_small = |text: &str| {
        let mut builder = RegexBuilder::new(&anchored(text));
        text.len() <= MASTER_TEXT_BYTES_MAX && builder.size_limit(MASTER_PROGRAM_BYTES_MAX).build().is_ok()
    };
    if cost.classes == 0 && is_small(pattern) {
        return Some(MasterPattern::Unchanged);
    }
    let text = reduce(&regex_syntax::parse(pattern).ok()?, &ascii()).to_string();
    is_small(&text).then_some(MasterPattern::Ascii(text))
}

fn anchored(pattern: &str) -> String {
    format!("^(?:{pattern})$")
}

fn cost(field: &str, pattern: &str) -> Result<PatternCost, Rejection> {
    check_text(field, pattern, 1, 1024)?;
    PatternCost::of(&anchored(pattern)).ok_or_else(|| invalid(field, pattern))
}

fn invalid(field: &str, pattern: &str) -> Rejection {
    let accepted = "a regular expression in the syntax of the regex crate, without look-around and back-references";
    Rejection::new(field, format!("is {pattern:?}"), accepted)
}

fn ascii() -> ClassUnicode {
    ClassUnicode::new([ClassUnicodeRange::new('\0', '\x7f')])
}

fn compile(pattern: &str, alphabet: &ClassUnicode) -> Option<PikeVM> {
    let reduced = reduce(&regex_syntax::parse(&anchored(pattern)).ok()?, alphabet);
    let config = Config::new().which_captures(WhichCaptures::None);
    let config = config.nfa_size_limit(Some(PROGRAM_BYTES_MAX));
    PikeVM::new_from_nfa(Compiler::new().configure(config).build_from_hir(&reduced).ok()?).ok()
}

/// Intersects each class with the alphabet.
fn reduce(hir: &Hir, alphabet: &ClassUnicode) -> Hir {
    let each = |parts: &[Hir]| parts.iter().map(|part| reduce(part, alphabet)).collect();
    match hir.kind() {
        HirKind::Class(Class::Unicode(class)) => {
            let mut reduced = alphabet.clone();
            reduced.intersect(class);
            Hir::class(Class::Unicode(reduced))
        }
        HirKind::Repetition(repetition) => {
            let mut repeated = reduce(&repetition.sub, alphabet);
            // Without a group, `(?:a+)?` would be printed as `a+?`.
            if matches!(repeated.kind(), HirKind::Repetition(_)) {
                repeated = Hir::capture(Capture {
                    index: 1,
                    name: None,
                    sub: Box::new(repeated),
                });
            }
            Hir::repetition(repetition.with(repeated))
        }
        HirKind::Capture(capture) => reduce(&capture.sub, alphabet),
        HirKind::Concat(parts) => Hir::concat(each(parts)),
        HirKind::Alternation(parts) => Hir::alternation(each(parts)),
        _ => hir.clone(),
    }
}

fn cache() -> MutexGuard<'static, Cache> {
    let mut cache = CACHE.lock().unwrap_or_else(PoisonError::into_inner);
    cache.evict();
    cache
}

struct Cache {
    alphabet: ClassUnicode,
    /// The position of each value in the results.
    values: HashMap<String, usize>,
    entries: HashMap<String, Entry>,
    entry_bytes: usize,
    /// The patterns, compiled for the current alphabet; `None` for an invalid one.
    programs: HashMap<String, Option<PikeVM>>,
    program_bytes: usize,
}

#[derive(Default)]
struct Entry {
    results: Vec<Option<bool>>,
    for_master: Option<MasterPattern>,
}

impl Default for Cache {
    fn default() -> Self {
        Self {
            alphabet: ascii(),
            values: HashMap::new(),
            entries: HashMap::new(),
            entry_bytes: 0,
            programs: HashMap::new(),
            program_bytes: 0,
        }
    }
}

impl Cache {
    fn matches(&mut self, pattern: &str, value: &str) -> bool {
        let position = self.position(value);
        let results = self.entries.get(pattern).map(|entry| &entry.results);
        if let Some(known) = results.and_then(|results| *results.get(position)?) {
            return known;
        }
        let program = self.program(pattern);
        let result = program.is_some_and(|program| program.is_match(&mut program.create_cache(), value));
        let results = &mut self.entry(pattern).results;
        let growth = (position + 1).saturating_sub(results.len());
        results.resize(results.len() + growth, None);
        results[position] = Some(result);
        self.entry_bytes += growth;
        result
    }

    /// Returns the position of a value, and adds its characters to the alphabet.
    fn position(&mut self, value: &str) -> usize {
        if let Some(position) = self.values.get(value) {
            return *position;
        }
        let ranges = value.chars().map(|c| ClassUnicodeRange::new(c, c));
        let mut alphabet = ClassUnicode::new(ranges.filter(|range| !range.start().is_ascii()));
        alphabet.union(&self.alphabet);
        if alphabet != self.alphabet {
            self.alphabet = alphabet;
            self.drop_programs();
        }
        let position = self.values.len();
        self.values.insert(value.to_owned(), position);
        position
    }

    fn entry(&mut self, pattern: &str) -> &mut Entry {
        self.entries.entry(pattern.to_owned()).or_insert_with(|| {
            self.entry_bytes += ENTRY_BYTES + pattern.len();
            Entry::default()
        })
    }

    fn program(&mut self, pattern: &str) -> Option<&PikeVM> {
        let program = self.programs.entry(pattern.to_owned()).or_insert_with(|| {
            let program = compile(pattern, &self.alphabet);
            let bytes = program.as_ref().map_or(0, |program| program.get_nfa().memory_usage());
            self.program_bytes += ENTRY_BYTES + pattern.len() + bytes;
            program
        });
        program.as_ref()
    }

    fn drop_programs(&mut self) {
        (self.programs, self.program_bytes) = (HashMap::new(), 0);
    }

    /// Programs are needed only for new values, so large ones do not evict any results.
    fn evict(&mut self) {
        if self.entry_bytes > CACHE_BYTES_MAX / 2 || self.values.len() > VALUES_MAX {
            *self = Self::default();
        } else if self.program_bytes > CACHE_BYTES_MAX / 2 {
            self.drop_programs();
        }
    }
}
