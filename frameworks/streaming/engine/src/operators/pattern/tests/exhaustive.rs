//! Random patterns, against a backtracking search that follows the rules of preference literally.

use std::collections::BTreeMap;

use super::{Event, Matchers};
use crate::batch::END;
use crate::key::mix;

const NAMES: [&str; 3] = ["A", "B", "C"];

struct Dice(u64);

impl Dice {
    fn roll(&mut self, sides: usize) -> usize {
        self.0 = mix(self.0.wrapping_add(0x9e37_79b9_7f4a_7c15));
        self.0 as usize % sides
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.roll(choices.len())]
    }
}

enum Tree {
    Variable(usize),
    Then(Box<Tree>, Box<Tree>),
    Or(Box<Tree>, Box<Tree>),
    Repeat {
        operand: Box<Tree>,
        min: u32,
        max: u32,
        is_greedy: bool,
    },
}

impl Tree {
    /// Returns a pattern and its text.
    fn random(dice: &mut Dice, depth: usize) -> (Tree, String) {
        let kind = if depth == 0 { 0 } else { dice.roll(8) };
        if kind == 0 {
            let variable = dice.roll(NAMES.len());
            return (Tree::Variable(variable), NAMES[variable].to_owned());
        }
        let (left, text) = Tree::random(dice, depth - 1);
        if kind <= 4 {
            let (right, more) = Tree::random(dice, depth - 1);
            return match kind {
                1 => (Tree::Or(left.into(), right.into()), format!("({text} | {more})")),
                _ => (Tree::Then(left.into(), right.into()), format!("({text} {more})")),
            };
        }
        let (min, max, quantifier) = dice.pick(&[
            (0, u32::MAX, "*"),
            (1, u32::MAX, "+"),
            (0, 1, "?"),
            (2, 2, "{2}"),
            (2, u32::MAX, "{2,}"),
            (1, 3, "{1,3}"),
            (0, 2, "{,2}"),
        ]);
        let (operand, is_greedy) = (left.into(), dice.roll(3) > 0);
        let text = format!("({text}{quantifier}{})", if is_greedy { "" } else { "?" });
        (
            Tree::Repeat {
                operand,
                min,
                max,
                is_greedy,
            },
            text,
        )
    }
}

/// The rows of a partition, and the variables of those from `start` on.
#[derive(Clone)]
struct Path<'a> {
    events: &'a [Event],
    start: usize,
    variables: Vec<usize>,
}

impl Path<'_> {
    fn positions(&self, variable: Option<usize>) -> Vec<usize> {
        let rows = (self.start..).zip(&self.variables);
        let rows = rows.filter(|(_, other)| variable.is_none_or(|variable| variable == **other));
        rows.map(|(position, _)| position).collect()
    }

    fn values(&self, variable: Option<usize>) -> Vec<i64> {
        let positions = self.positions(variable).into_iter();
        positions.filter_map(|position| self.events[position].v).collect()
    }

    /// The value `offset` rows before the last one.
    fn previous(&self, offset: usize) -> Option<i64> {
        self.events[(self.start + self.variables.len() - 1).checked_sub(offset)?].v
    }

    fn last(&self, variable: usize, offset: usize) -> Option<i64> {
        self.events[*self.positions(Some(variable)).iter().rev().nth(offset)?].v
    }

    fn measures(&self) -> BTreeMap<&'static str, Option<i64>> {
        let id = |position: Option<&usize>| Some(self.events[*position?].id);
        let [all, a, b, c] = [None, Some(0), Some(1), Some(2)].map(|variable| self.positions(variable));
        let last = &self.events[all[all.len() - 1]];
        let before_b = b.last().and_then(|position| position.checked_sub(1));
        BTreeMap::from([
            ("k", Some(last.k)),
            ("FIRST(id)", id(all.first())),
            ("COUNT(*)", Some(all.len() as i64)),
            (
                "SUM(A.id)",
                a.iter()
                    .filter_map(|row| id(Some(row)))
                    .reduce(|one, other| one + other),
            ),
            ("FIRST(B.id, 1)", id(b.get(1))),
            ("MAX(B.v)", self.values(Some(1)).into_iter().max()),
            ("PREV(B.id)", id(before_b.as_ref())),
            ("C.id", id(c.last())),
            ("COUNT(C.v)", Some(self.values(Some(2)).len() as i64)),
            ("MATCH_ROWTIME()", Some(last.ts)),
        ])
    }
}

const MEASURES: &str = "FIRST(id) AS m1, COUNT(*) AS m2, SUM(A.id) AS m3, FIRST(B.id, 1) AS m4, MAX(B.v) AS m5, \
                        PREV(B.id) AS m6, C.id AS m7, COUNT(C.v) AS m8";

/// A condition in SQL and in Rust, where `None` is NULL.
type Condition = (&'static str, fn(&Path<'_>) -> Option<bool>);

const ROW_CONDITIONS: [Condition; 6] = [
    ("TRUE", |_| Some(true)),
    ("v < 3", |path| Some(path.previous(0)? < 3)),
    ("v > 1", |path| Some(path.previous(0)? > 1)),
    ("v % 2 = 0", |path| Some(path.previous(0)? % 2 == 0)),
    ("v >= PREV(v)", |path| Some(path.previous(0)? >= path.previous(1)?)),
    ("v <> PREV(v, 2)", |path| Some(path.previous(0)? != path.previous(2)?)),
];

const MATCH_CONDITIONS: [Condition; 4] = [
    ("v > 0 AND v >= FIRST(v)", |path| {
        Some(path.previous(0)? > 0 && path.previous(0)? >= path.events[path.start].v?)
    }),
    ("v <= COALESCE(A.v, 2)", |path| {
        Some(path.previous(0)? <= path.last(0, 0).unwrap_or(2))
    }),
    ("v > COALESCE(LAST(B.v, 1), 0)", |path| {
        Some(path.previous(0)? > path.last(1, 1).unwrap_or(0))
    }),
    ("SUM(v) < 7 AND COUNT(C.*) < 2", |path| {
        let sum = path.values(None).into_iter().reduce(|one, other| one + other)?;
        Some(sum < 7 && path.positions(Some(2)).len() < 2)
    }),
];

struct Search {
    tree: Tree,
    conditions: [Condition; 3],
    within: Option<i64>,
    skip: &'static str,
}

type Rest<'a> = &'a dyn Fn(&mut Path<'_>) -> bool;

impl Search {
    /// Extends `path` by the best match of `tree` that `rest` accepts.
    fn extend(&self, tree: &Tree, path: &mut Path<'_>, rest: Rest<'_>) -> bool {
        match tree {
            Tree::Variable(variable) => {
                let Some(event) = path.events.get(path.start + path.variables.len()) else {
                    return false;
                };
                let is_in_time = self
                    .within
                    .is_none_or(|within| event.ts - path.events[path.start].ts <= within);
                path.variables.push(*variable);
                let is_found = is_in_time && self.conditions[*variable].1(path) == Some(true) && rest(path);
                if !is_found {
                    path.variables.pop();
                }
                is_found
            }
            Tree::Then(left, right) => self.extend(left, path, &|path| self.extend(right, path, rest)),
            Tree::Or(left, right) => self.extend(left, path, rest) || self.extend(right, path, rest),
            Tree::Repeat { .. } => self.repeat(tree, 0, path, rest),
        }
    }

    fn repeat(&self, tree: &Tree, count: u32, path: &mut Path<'_>, rest: Rest<'_>) -> bool {
        let Tree::Repeat {
            operand,
            min,
            max,
            is_greedy,
        } = tree
        else {
            unreachable!()
        };
        let length = path.variables.len();
        let after_iteration = |path: &mut Path<'_>| match count >= *min && path.variables.len() == length {
            true => rest(path),
            false => self.repeat(tree, count + 1, path, rest),
        };
        let again = |path: &mut Path<'_>| count < *max && self.extend(operand, path, &after_iteration);
        let leave = |path: &mut Path<'_>| count >= *min && rest(path);
        match is_greedy {
            true => again(path) || leave(path),
            false => leave(path) || again(path),
        }
    }

    fn matches<'a>(&self, events: &'a [Event]) -> Vec<Path<'a>> {
        let (mut found, mut start) = (Vec::new(), 0);
        while start < events.len() {
            let variables = Vec::new();
            let mut path = Path {
                events,
                start,
                variables,
            };
            start += 1;
            if self.extend(&self.tree, &mut path, &|_| true) {
                let target = match self.skip {
                    "PAST LAST ROW" => Some(path.start + path.variables.len()),
                    "TO FIRST B" => path.positions(Some(1)).first().copied(),
                    "TO LAST A" => path.positions(Some(0)).last().copied(),
                    _ => None,
                };
                start = start.max(target.unwrap_or(0));
                found.push(path);
            }
        }
        found
    }
}

/// Returns a search, and its clause from MEASURES on.
fn random_search(dice: &mut Dice) -> (Search, String) {
    let (tree, pattern) = std::iter::repeat_with(|| Tree::random(dice, 3))
        .find(|(_, text)| NAMES.iter().all(|name| text.contains(name)))
        .unwrap();
    let reads_match = dice.roll(2) == 0;
    let conditions = [(); 3].map(|()| match reads_match && dice.roll(2) == 0 {
        true => dice.pick(&MATCH_CONDITIONS),
        false => dice.pick(&ROW_CONDITIONS),
    });
    let within = dice.pick(&[None, Some(0), Some(3), Some(8), Some(20)]);
    let skip = dice.pick(&["PAST LAST ROW", "TO NEXT ROW", "TO FIRST B", "TO LAST A"]);
    let [a, b, c] = conditions.map(|(text, _)| text);
    let interval = within.map_or(String::new(), |ms| format!("WITHIN INTERVAL '0.{ms:03}' SECOND"));
    let clause = format!(
        "MEASURES {MEASURES} AFTER MATCH SKIP {skip} PATTERN ({pattern}) {interval} DEFINE A AS {a}, B AS {b}, C AS {c}"
    );
    (
        Search {
            tree,
            conditions,
            within,
            skip,
        },
        clause,
    )
}

/// Returns the number of matches. It is 0 if the planner rejects the pattern for a documented reason.
fn check(seed: u64) -> usize {
    let mut dice = Dice(seed);
    let (search, clause) = random_search(&mut dice);
    let has_tie_order = dice.roll(2) == 0;
    let clause = format!("ORDER BY ts{} {clause}", if has_tie_order { ", id DESC" } else { "" });
    let mut matchers = match Matchers::plan(&clause, 1 + dice.roll(3)) {
        Ok(matchers) => matchers,
        Err(message) if message.contains("without any row") || message.contains("skip to the first row") => return 0,
        Err(message) => panic!("{clause}: {message}"),
    };
    let event = |id: i64| Event {
        k: dice.roll(4) as i64,
        id,
        v: (dice.roll(12) > 0).then(|| dice.roll(5) as i64),
        ts: id / 2 + dice.roll(4) as i64,
    };
    let events: Vec<Event> = (0..40).map(event).collect();
    let mut sorted = events.clone();
    sorted.sort_by_key(|event| (event.k, event.ts, if has_tie_order { -event.id } else { event.id }));
    let partitions = sorted.chunk_by(|one, other| one.k == other.k);
    let expected: Vec<(i64, String)> = partitions
        .flat_map(|events| search.matches(events))
        .map(|path| (path.events[path.start].ts, matchers.row(&path.measures())))
        .collect();

    let mut rest = &events[..];
    while !rest.is_empty() {
        let batch;
        (batch, rest) = rest.split_at(rest.len().min(1 + dice.roll(8)));
        matchers.send(batch);
        let watermark = rest.iter().map(|event| event.ts - 1).min().unwrap_or(END);
        let instances = &mut matchers.instances;
        match dice.roll(6) {
            0 => instances.snapshot(dice.roll(3) == 0),
            1 => instances.watermark_of(dice.roll(instances.count()), watermark),
            _ => {
                instances.watermark(watermark);
                let emitted = instances.rows(0);
                let is_due = |start: i64| search.within.is_some_and(|within| start + within <= watermark);
                let overdue = expected
                    .iter()
                    .find(|(start, row)| is_due(*start) && !emitted.contains(row));
                assert_eq!(overdue, None, "seed {seed}, watermark {watermark}: {clause}");
            }
        }
        if dice.roll(3) == 0 {
            instances.snapshot(false);
            if dice.roll(2) == 0 {
                instances.restart(1 + dice.roll(4));
            }
        }
    }
    matchers.instances.watermark(END);
    let mut expected: Vec<String> = expected.into_iter().map(|(_, row)| row).collect();
    expected.sort();
    assert_eq!(matchers.instances.rows(0), expected, "seed {seed}: {clause}");
    expected.len()
}

#[test]
fn matches_equal_those_of_an_exhaustive_search_across_restarts_and_rescaling() {
    let matches: usize = (0..400).map(check).sum();
    assert!(matches > 1_000, "only {matches} matches");
}

#[test]
#[ignore = "run by .ci/run long"]
fn matches_equal_those_of_an_exhaustive_search_for_many_seeds() {
    let matches: usize = (400..5_000).map(check).sum();
    assert!(matches > 10_000, "only {matches} matches");
}
