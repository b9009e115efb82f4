//! An estimate of the cost of a regular expression, from its syntax alone.
//!
//! The size limit of the `regex` crate applies only after it has built the character classes. That step can take seconds,
//! because case folding visits every code point of a class.

use regex_syntax::ast::parse::Parser;
use regex_syntax::ast::{Ast, ClassSet, ClassSetItem, Flag, Flags, RepetitionKind, RepetitionRange};

/// The maximum number of regular expressions in the offer constraints of a framework, and in its declared demand.
pub const FRAMEWORK_REGEXES_MAX: usize = 256;
/// The maximum number of offer constraints of one role or request. Every constraint is evaluated for every agent.
pub const ROLE_CONSTRAINTS_MAX: usize = 256;

/// The costs of looking up `\w`, `\d` or `\s`, and a Unicode property.
const PERL_CLASS: u64 = 8;
const UNICODE_CLASS: u64 = 64;
/// The number of code points whose case folding costs one unit.
const FOLDED_PER_UNIT: u64 = 1_024;
const ALL_CODE_POINTS: u64 = 0x11_0000;
/// The approximate number of code points in `\w`, the largest Perl class.
const WORD_CODE_POINTS: u64 = 150_000;

/// The cost of a regular expression, in units of one literal character.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PatternCost {
    /// The size with counted repetitions expanded. Branches weigh more, because a match follows all of them at once.
    pub expanded: u64,
    /// The cost of building the Unicode classes.
    pub classes: u64,
}

impl PatternCost {
    /// Estimates the cost in linear time. Returns `None` for a syntax error.
    pub fn of(pattern: &str) -> Option<Self> {
        // The parser limits the nesting, and so the recursion below.
        let ast = Parser::new().parse(pattern).ok()?;
        let mut estimator = Estimator::default();
        let expanded = estimator.expression(&ast);
        let classes = estimator.classes;
        Some(Self { expanded, classes })
    }

    /// Returns the sum of both parts.
    pub fn total(self) -> u64 {
        self.expanded.saturating_add(self.classes)
    }
}

#[derive(Default)]
struct Estimator {
    /// True from the first flag `i` on, whatever its scope.
    ignores_case: bool,
    classes: u64,
}

impl Estimator {
    /// Returns the expanded size.
    fn expression(&mut self, ast: &Ast) -> u64 {
        match ast {
            Ast::Empty(_) | Ast::Literal(_) => 1,
            Ast::Dot(_) | Ast::Assertion(_) => 2,
            Ast::Flags(set) => {
                self.flags(&set.flags);
                1
            }
            Ast::ClassPerl(_) => {
                self.classes += PERL_CLASS;
                2
            }
            Ast::ClassUnicode(_) => {
                self.unicode_class();
                2
            }
            Ast::ClassBracketed(class) => {
                self.set(&class.kind);
                2
            }
            Ast::Repetition(repetition) => {
                let (copies, branches) = match repetition.op.kind {
                    RepetitionKind::Range(RepetitionRange::Exactly(count)) => (count, 0),
                    RepetitionKind::Range(RepetitionRange::AtLeast(count) | RepetitionRange::Bounded(_, count)) => {
                        (count, 4)
                    }
                    _ => (1, 4),
                };
                let one = self.expression(&repetition.ast);
                one.saturating_mul(copies.max(1).into()).saturating_add(branches)
            }
            Ast::Group(group) => {
                if let Some(flags) = group.flags() {
                    self.flags(flags);
                }
                self.expression(&group.ast)
            }
            Ast::Alternation(parts) => self.sum(&parts.asts).saturating_add(2 * parts.asts.len() as u64),
            Ast::Concat(parts) => self.sum(&parts.asts),
        }
    }

    fn sum(&mut self, parts: &[Ast]) -> u64 {
        let sizes = parts.iter().map(|part| self.expression(part));
        sizes.fold(0, u64::saturating_add)
    }

    fn flags(&mut self, flags: &Flags) {
        self.ignores_case |= flags.flag_state(Flag::CaseInsensitive) == Some(true);
    }

    /// Returns an upper bound of the code points in a set.
    fn set(&mut self, set: &ClassSet) -> u64 {
        let code_points = match set {
            ClassSet::Item(item) => self.item(item),
            ClassSet::BinaryOp(operation) => self.set(&operation.lhs) + self.set(&operation.rhs),
        };
        self.fold(code_points.min(ALL_CODE_POINTS))
    }

    fn item(&mut self, item: &ClassSetItem) -> u64 {
        let negate_if = |is_negated: bool, code_points: u64| if is_negated { ALL_CODE_POINTS } else { code_points };
        match item {
            ClassSetItem::Empty(_) | ClassSetItem::Literal(_) => 1,
            ClassSetItem::Range(range) => u64::from(range.end.c).saturating_sub(range.start.c.into()),
            ClassSetItem::Ascii(class) => negate_if(class.negated, 128),
            ClassSetItem::Unicode(_) => self.unicode_class(),
            ClassSetItem::Perl(class) => {
                self.classes += PERL_CLASS;
                negate_if(class.negated, WORD_CODE_POINTS)
            }
            ClassSetItem::Bracketed(class) => negate_if(class.negated, self.set(&class.kind)),
            ClassSetItem::Union(union) => union.items.iter().map(|item| self.item(item)).sum(),
        }
    }

    fn unicode_class(&mut self) -> u64 {
        self.classes += UNICODE_CLASS;
        self.fold(ALL_CODE_POINTS)
    }

    fn fold(&mut self, code_points: u64) -> u64 {
        if self.ignores_case {
            self.classes += code_points / FOLDED_PER_UNIT;
        }
        code_points
    }
}
