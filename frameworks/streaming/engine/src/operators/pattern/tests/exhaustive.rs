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

#[derive(Clone)]
enum Tree {
    Variable(usize),
    Empty,
    Start,
    End,
    Excluded(Box<Tree>),
    Permuted(Vec<Tree>),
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
        let kind = if depth == 0 { 0 } else { dice.roll(10) };
        if kind == 0 {
            return match dice.roll(30) {
                0 => (Tree::Empty, "()".to_owned()),
                1 => (Tree::Start, "^".to_owned()),
                2 => (Tree::End, "$".to_owned()),
                number => (Tree::Variable(number % 3), NAMES[number % 3].to_owned()),
            };
        }
        let (left, text) = Tree::random(dice, depth - 1);
        if kind == 8 {
            return (Tree::Excluded(left.into()), format!("{{- {text} -}}"));
        }
        if kind == 9 {
            let others = (0..1 + dice.roll(2)).map(|_| Tree::random(dice, 0));
            let (parts, texts): (Vec<_>, Vec<_>) = std::iter::once((left, text)).chain(others).unzip();
            return (Tree::Permuted(parts), format!("PERMUTE({})", texts.join(", ")));
        }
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

const A: &[usize] = &[0];
const B: &[usize] = &[1];
const C: &[usize] = &[2];
/// The subset of `A` and `C`.
const U: &[usize] = &[0, 2];
const ALL: &[usize] = &[0, 1, 2];

/// The rows of a partition, and the variables of those from `start` on, each with a flag for exclusion.
#[derive(Clone)]
struct Path<'a> {
    events: &'a [Event],
    start: usize,
    variables: Vec<(usize, bool)>,
    /// The match number, or 0 for an unmatched row.
    number: i64,
}

impl Path<'_> {
    fn end(&self) -> usize {
        self.start + self.variables.len()
    }

    fn positions(&self, variables: &[usize]) -> Vec<usize> {
        let rows = (self.start..).zip(&self.variables);
        let rows = rows.filter(|(_, (variable, _))| variables.contains(variable));
        rows.map(|(position, _)| position).collect()
    }

    fn first(&self, variables: &[usize], offset: usize) -> Option<usize> {
        self.positions(variables).get(offset).copied()
    }

    fn last(&self, variables: &[usize], offset: usize) -> Option<usize> {
        self.positions(variables).into_iter().rev().nth(offset)
    }

    fn event(&self, position: Option<usize>, shift: isize) -> Option<&Event> {
        self.events.get(position?.checked_add_signed(shift)?)
    }

    fn classifier(&self, position: Option<usize>, shift: isize) -> Option<&'static str> {
        let offset = position?.checked_add_signed(shift)?.checked_sub(self.start)?;
        Some(NAMES[self.variables.get(offset)?.0])
    }

    fn values(&self, variables: &[usize]) -> impl Iterator<Item = i64> {
        let positions = self.positions(variables).into_iter();
        positions.filter_map(|position| self.events[position].v)
    }

    fn sum(&self, variables: &[usize]) -> Option<i64> {
        self.values(variables).reduce(|one, other| one + other)
    }

    fn value(&self, position: Option<usize>, shift: isize) -> Option<i64> {
        self.event(position, shift)?.v
    }

    /// The value at this distance from the last row.
    fn at(&self, shift: isize) -> Option<i64> {
        self.value(self.last(ALL, 0), shift)
    }

    /// The terms of the result whose current row ends the first `rows` rows of the match.
    fn measures(&self, rows: usize) -> BTreeMap<&'static str, String> {
        fn text(value: Option<impl ToString>) -> String {
            value.map_or("NULL".to_owned(), |value| value.to_string())
        }
        let mut running = self.clone();
        running.variables.truncate(rows);
        let id = |position, shift| text(self.event(position, shift).map(|event| event.id));
        let current = &self.events[self.start + rows.max(1) - 1];
        let numbered = running.values(U).map(|value| value + self.number);
        BTreeMap::from([
            ("k", current.k.to_string()),
            ("id", current.id.to_string()),
            ("v", text(current.v)),
            ("ts", current.ts.to_string()),
            ("is_matched", (self.number > 0).to_string()),
            ("FIRST(id)", id(self.first(ALL, 0), 0)),
            ("COUNT(*)", rows.to_string()),
            ("SUM(A.v)", text(running.sum(A))),
            ("FIRST(B.id, 1)", id(self.first(B, 1), 0)),
            ("MAX(B.v)", text(running.values(B).max())),
            ("PREV(B.id)", id(running.last(B, 0), -1)),
            ("C.id", id(running.last(C, 0), 0)),
            ("COUNT(C.v)", running.values(C).count().to_string()),
            ("CLASSIFIER()", text(self.classifier(running.last(ALL, 0), 0))),
            ("FINAL COUNT(U.*)", self.positions(U).len().to_string()),
            ("FINAL SUM(B.v)", text(self.sum(B))),
            ("MATCH_NUMBER()", self.number.to_string()),
            ("MIN(U.v + MATCH_NUMBER())", text(numbered.min())),
            ("NEXT(LAST(U.id, 1), 2)", id(running.last(U, 1), 2)),
            ("NEXT(CLASSIFIER())", text(self.classifier(running.last(ALL, 0), 1))),
            ("PREV(FINAL LAST(A.id), 2)", id(self.last(A, 0), -2)),
            ("MATCH_ROWTIME()", current.ts.to_string()),
        ])
    }
}

const MEASURES: &str = "FIRST(id) AS m1, COUNT(*) AS m2, SUM(A.v) AS m3, FIRST(B.id, 1) AS m4, MAX(B.v) AS m5, \
                        PREV(B.id) AS m6, C.id AS m7, COUNT(C.v) AS m8, CLASSIFIER() AS m9, FINAL COUNT(U.*) AS m10, \
                        FINAL SUM(B.v) AS m11";

/// Measures that change what the operator stores, or when it emits.
const MORE_MEASURES: [&str; 5] = [
    "",
    ", MATCH_ROWTIME() AS m12",
    ", MATCH_ROWTIME() AS m12, MATCH_NUMBER() AS m13, MIN(U.v + MATCH_NUMBER()) AS m14",
    ", MATCH_ROWTIME() AS m12, NEXT(LAST(U.id, 1), 2) AS m13, NEXT(CLASSIFIER()) AS m14",
    ", PREV(FINAL LAST(A.id), 2) AS m12",
];

/// A condition in SQL and in Rust, where `None` is NULL.
type Condition = (&'static str, fn(&Path<'_>) -> Option<bool>);

const ROW_CONDITIONS: [Condition; 8] = [
    ("TRUE", |_| Some(true)),
    ("v < 3", |path| Some(path.at(0)? < 3)),
    ("v < 4", |path| Some(path.at(0)? < 4)),
    ("v > 1", |path| Some(path.at(0)? > 1)),
    ("v % 2 = 0", |path| Some(path.at(0)? % 2 == 0)),
    ("v >= PREV(v)", |path| Some(path.at(0)? >= path.at(-1)?)),
    ("v <> PREV(v, 2)", |path| Some(path.at(0)? != path.at(-2)?)),
    ("v <= NEXT(v)", |path| Some(path.at(0)? <= path.at(1)?)),
];

const MATCH_CONDITIONS: [Condition; 13] = [
    ("v > 0 AND v >= FIRST(v)", |path| {
        Some(path.at(0)? > 0 && path.at(0)? >= path.events[path.start].v?)
    }),
    ("v <= COALESCE(A.v, 2)", |path| {
        Some(path.at(0)? <= path.value(path.last(A, 0), 0).unwrap_or(2))
    }),
    ("v > COALESCE(LAST(B.v, 1), 0)", |path| {
        Some(path.at(0)? > path.value(path.last(B, 1), 0).unwrap_or(0))
    }),
    ("SUM(v) < 7 AND COUNT(C.*) < 2", |path| {
        Some(path.sum(ALL)? < 7 && path.positions(C).len() < 2)
    }),
    ("v = LAST(U.v, 2)", |path| {
        Some(path.at(0)? == path.value(path.last(U, 2), 0)?)
    }),
    ("v = PREV(FIRST(B.v, 1))", |path| {
        Some(path.at(0)? == path.value(path.first(B, 1), -1)?)
    }),
    ("SUM(B.v) = SUM(A.v) + 1", |path| Some(path.sum(B)? == path.sum(A)? + 1)),
    ("v > MAX(B.v) AND COUNT(B.*) = 2", |path| {
        Some(path.at(0)? > path.values(B).max()? && path.positions(B).len() == 2)
    }),
    ("v > MATCH_NUMBER() % 3", |path| Some(path.at(0)? > path.number % 3)),
    ("PREV(CLASSIFIER(), 3) = 'B'", |path| {
        Some(path.classifier(path.last(ALL, 0), -3)? == "B")
    }),
    ("NEXT(CLASSIFIER(A), 2) = 'B'", |path| {
        Some(path.classifier(path.last(A, 0), 2)? == "B")
    }),
    ("NEXT(FIRST(CLASSIFIER(B)), 3) = 'B'", |path| {
        Some(path.classifier(path.first(B, 0), 3)? == "B")
    }),
    ("LAST(CLASSIFIER(), 2) = FIRST(CLASSIFIER(), 1)", |path| {
        Some(path.classifier(path.last(ALL, 2), 0)? == path.classifier(path.first(ALL, 1), 0)?)
    }),
];

struct Search {
    tree: Tree,
    conditions: [Condition; 3],
    within: Option<i64>,
    skip: &'static str,
    rows: &'static str,
}

type Rest<'a> = &'a dyn Fn(&mut Path<'_>) -> bool;

impl Search {
    /// Extends `path` by the best match of `tree` that `rest` accepts.
    fn extend(&self, tree: &Tree, is_excluded: bool, path: &mut Path<'_>, rest: Rest<'_>) -> bool {
        let extend = |tree: &Tree, path: &mut Path<'_>, rest: Rest<'_>| self.extend(tree, is_excluded, path, rest);
        match tree {
            Tree::Variable(variable) => {
                let Some(event) = path.events.get(path.end()) else {
                    return false;
                };
                let is_in_time = self
                    .within
                    .is_none_or(|within| event.ts - path.events[path.start].ts <= within);
                path.variables.push((*variable, is_excluded));
                let is_found = is_in_time && self.conditions[*variable].1(path) == Some(true) && rest(path);
                if !is_found {
                    path.variables.pop();
                }
                is_found
            }
            Tree::Empty => rest(path),
            Tree::Start => path.end() == 0 && rest(path),
            Tree::End => path.end() == path.events.len() && rest(path),
            Tree::Excluded(operand) => self.extend(operand, true, path, rest),
            Tree::Permuted(parts) => {
                let orders = match parts.len() {
                    2 => vec![vec![0, 1], vec![1, 0]],
                    _ => [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]]
                        .map(Vec::from)
                        .into(),
                };
                let then = |before: Tree, index: &usize| Tree::Then(before.into(), parts[*index].clone().into());
                (orders.iter()).any(|order| extend(&order.iter().fold(Tree::Empty, then), path, rest))
            }
            Tree::Then(left, right) => extend(left, path, &|path| extend(right, path, rest)),
            Tree::Or(left, right) => extend(left, path, rest) || extend(right, path, rest),
            Tree::Repeat { .. } => self.repeat(tree, is_excluded, 0, path, rest),
        }
    }

    fn repeat(&self, tree: &Tree, is_excluded: bool, count: u32, path: &mut Path<'_>, rest: Rest<'_>) -> bool {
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
            false => self.repeat(tree, is_excluded, count + 1, path, rest),
        };
        let again = |path: &mut Path<'_>| count < *max && self.extend(operand, is_excluded, path, &after_iteration);
        let leave = |path: &mut Path<'_>| count >= *min && rest(path);
        match is_greedy {
            true => again(path) || leave(path),
            false => leave(path) || again(path),
        }
    }

    /// Returns each result of a partition, as a match and the number of its rows up to the current one.
    fn results<'a>(&self, events: &'a [Event]) -> Vec<(Path<'a>, usize)> {
        let (mut found, mut start, mut number, mut covered) = (Vec::new(), 0, 1, 0);
        while start < events.len() {
            let variables = Vec::new();
            let mut path = Path {
                events,
                start,
                variables,
                number,
            };
            start += 1;
            if !self.extend(&self.tree, false, &mut path, &|_| true) {
                if self.rows.contains("UNMATCHED") && path.start >= covered {
                    found.push((Path { number: 0, ..path }, 0));
                }
                continue;
            }
            let target = match self.skip {
                "PAST LAST ROW" => Some(path.end()),
                "TO FIRST B" => path.first(B, 0),
                "TO LAST U" => path.last(U, 0),
                _ => None,
            };
            (start, number, covered) = (start.max(target.unwrap_or(0)), number + 1, covered.max(path.end()));
            let length = path.variables.len();
            if self.rows.starts_with("ONE") || length == 0 && !self.rows.contains("OMIT") {
                found.push((path, length));
            } else {
                let shown = (1..=length).filter(|rows| !path.variables[rows - 1].1);
                found.extend(shown.map(|rows| (path.clone(), rows)));
            }
        }
        found
    }
}

/// Returns a search, and its clause from MEASURES on.
fn random_search(dice: &mut Dice, has_time: bool) -> (Search, String) {
    let (mut tree, mut pattern) = std::iter::repeat_with(|| Tree::random(dice, 3))
        .find(|(_, text)| NAMES.iter().all(|name| text.contains(name)))
        .unwrap();
    let reads_match = dice.roll(2) == 0;
    let mut conditions = [(); 3].map(|()| match reads_match && dice.roll(2) == 0 {
        true => dice.pick(&MATCH_CONDITIONS),
        false => dice.pick(&ROW_CONDITIONS),
    });
    // Many paths lead to each state of this pattern, so the operator merges threads.
    if dice.roll(5) == 0 {
        let [a, b, c] = [0, 1, 2].map(|variable| Box::new(Tree::Variable(variable)));
        let repeated = Tree::Repeat {
            operand: Tree::Or(a, b).into(),
            min: 1,
            max: 7,
            is_greedy: true,
        };
        (tree, pattern) = (Tree::Then(repeated.into(), c), "(A | B){1,7} C".to_owned());
        conditions = [
            ROW_CONDITIONS[0],
            dice.pick(&ROW_CONDITIONS[..3]),
            dice.pick(&MATCH_CONDITIONS),
        ];
    }
    let within = dice
        .pick(&[None, None, Some(0), Some(3), Some(8), Some(20)])
        .filter(|_| has_time);
    let skip = dice.pick(&["PAST LAST ROW", "TO NEXT ROW", "TO FIRST B", "TO LAST U"]);
    let modes = [
        "ONE ROW PER MATCH",
        "ONE ROW PER MATCH",
        "ALL ROWS PER MATCH",
        "ALL ROWS PER MATCH OMIT EMPTY MATCHES",
        "ALL ROWS PER MATCH WITH UNMATCHED ROWS",
    ];
    let rows = dice.pick(&modes[..if pattern.contains("{-") { 4 } else { 5 }]);
    let more = dice
        .pick(&MORE_MEASURES)
        .replace("MATCH_ROWTIME()", if has_time { "MATCH_ROWTIME()" } else { "1" });
    let [a, b, c] = conditions.map(|(text, _)| text);
    let interval = within.map_or(String::new(), |ms| format!("WITHIN INTERVAL '0.{ms:03}' SECOND"));
    let clause = format!(
        "MEASURES {MEASURES}{more} {rows} AFTER MATCH SKIP {skip} PATTERN ({pattern}) {interval} SUBSET U = (A, C) \
         DEFINE A AS {a}, B AS {b}, C AS {c}"
    );
    let search = Search {
        tree,
        conditions,
        within,
        skip,
        rows,
    };
    (search, clause)
}

/// Returns the number of results. It is 0 if the planner rejects the pattern for a documented reason.
fn check(seed: u64) -> usize {
    let mut dice = Dice(seed);
    let order = dice.pick(&["ts", "ts", "ts, id DESC", "ts, id DESC", "id DESC"]);
    let has_time = order.starts_with("ts");
    let (search, clause) = random_search(&mut dice, has_time);
    let clause = format!("ORDER BY {order} {clause}");
    let mut matchers = match Matchers::plan(&clause, 1 + dice.roll(3)) {
        Ok(matchers) => matchers,
        Err(message) if message.contains("skip to the first row") => return 0,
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
    let sign = if order.ends_with("DESC") { -1 } else { 1 };
    sorted.sort_by_key(|event| (event.k, has_time.then_some(event.ts), sign * event.id));
    let partitions = sorted.chunk_by(|one, other| one.k == other.k);
    let is_prompt = !clause.contains("NEXT(") && !clause.contains('$');
    // Each result, with its event time and the watermark at which it is due.
    let expected: Vec<(i64, Option<i64>, String)> = partitions
        .flat_map(|events| search.results(events))
        .map(|(path, rows)| {
            let mut measures = path.measures(rows);
            if !has_time {
                measures.insert("MATCH_ROWTIME()", END.to_string());
            }
            let due = search.within.map(|within| path.events[path.start].ts + within);
            let time = measures["MATCH_ROWTIME()"].parse().unwrap();
            (time, due.filter(|_| is_prompt), matchers.row(&measures))
        })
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
                let passed = instances.output_watermark(watermark);
                let overdue = expected.iter().find(|(time, due, row)| {
                    (*time <= passed || due.is_some_and(|due| due <= watermark)) && !emitted.contains(row)
                });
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
    let mut expected: Vec<String> = expected.into_iter().map(|(.., row)| row).collect();
    expected.sort();
    assert_eq!(matchers.instances.rows(0), expected, "seed {seed}: {clause}");
    expected.len()
}

#[test]
#[ignore = "run by .ci/run engine"]
fn matches_equal_those_of_an_exhaustive_search_across_restarts_and_rescaling() {
    let matches: usize = (0..500).map(check).sum();
    assert!(matches > 1_000, "only {matches} matches");
}

#[test]
#[ignore = "run by .ci/run long"]
fn matches_equal_those_of_an_exhaustive_search_for_many_seeds() {
    let matches: usize = (500..5_000).map(check).sum();
    assert!(matches > 10_000, "only {matches} matches");
}
