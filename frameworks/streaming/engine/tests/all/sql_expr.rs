//! SQL expressions against a row-by-row reference implementation.

use std::sync::Arc;

use arrow_array::{ArrayRef, BooleanArray, Float64Array, Int64Array, RecordBatch, StringArray};
use proffer_stream_engine::expr::Value;
use proffer_stream_engine::key::mix;
use proffer_stream_engine::plan::Kind;
use proffer_stream_engine::sql;
use proptest::prelude::*;

/// A seeded random number.
struct Dice(u64);

impl Dice {
    fn roll(&mut self, sides: usize) -> usize {
        self.0 = mix(self.0.wrapping_add(0x9e37_79b9_7f4a_7c15));
        (self.0 % sides as u64) as usize
    }

    fn one<T: Clone>(&mut self, of: &[T]) -> T {
        of[self.roll(of.len())].clone()
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Type {
    Number,
    Text,
    Float,
    Truth,
}

#[derive(Debug, Clone)]
enum Tree {
    Column(Type, usize),
    Value(Type, V),
    /// A SQL template in which `$0`, `$1` and so on stand for the operands.
    Call(&'static str, Vec<Tree>),
}

#[derive(Debug, Clone, PartialEq)]
enum V {
    Null,
    Number(i64),
    Text(String),
    Float(f64),
    Truth(bool),
}

const NUMBERS: [Option<i64>; 9] = [
    None,
    Some(0),
    Some(1),
    Some(-1),
    Some(7),
    Some(-12),
    Some(100),
    Some(i64::MAX),
    Some(i64::MIN),
];
const TEXTS: [Option<&str>; 9] = [
    None,
    Some(""),
    Some("a"),
    Some("Ab c"),
    Some("b%"),
    Some("zäh"),
    Some("-12"),
    Some("it's"),
    Some("  a,b,,c "),
];
const FLOATS: [Option<f64>; 7] = [
    None,
    Some(0.0),
    Some(-0.0),
    Some(1.5),
    Some(-2.25),
    Some(1e3),
    Some(100.0),
];
const TRUTHS: [Option<bool>; 3] = [None, Some(true), Some(false)];

fn calls(of: Type) -> &'static [(&'static str, &'static [Type])] {
    use Type::{Float as F, Number as N, Text as T, Truth as B};
    match of {
        N => &[
            ("($0 + $1)", &[N, N]),
            ("($0 - $1)", &[N, N]),
            ("($0 * $1)", &[N, N]),
            ("($0 / $1)", &[N, N]),
            ("MOD($0, $1)", &[N, N]),
            ("(- $0)", &[N]),
            ("ABS($0)", &[N]),
            ("COALESCE($0, $1)", &[N, N]),
            ("NULLIF($0, $1)", &[N, N]),
            ("GREATEST($0, $1)", &[N, N]),
            ("LEAST($0, $1)", &[N, N]),
            ("CASE WHEN $0 THEN $1 WHEN $2 THEN $3 END", &[B, N, B, N]),
            ("CAST(LENGTH($0) AS BIGINT)", &[T]),
            ("CAST(POSITION($0 IN $1) AS BIGINT)", &[T, T]),
            ("CAST($0 AS BIGINT)", &[T]),
        ],
        T => &[
            ("($0 || $1)", &[T, T]),
            ("LOWER($0)", &[T]),
            ("UPPER($0)", &[T]),
            ("TRIM($0)", &[T]),
            ("SUBSTRING($0 FROM $1 FOR $2)", &[T, N, N]),
            ("REPLACE($0, $1, $2)", &[T, T, T]),
            ("SPLIT_PART($0, ',', $1)", &[T, N]),
            ("COALESCE($0, $1)", &[T, T]),
            ("CAST($0 AS VARCHAR)", &[N]),
            ("CASE WHEN $0 THEN $1 ELSE $2 END", &[B, T, T]),
        ],
        F => &[
            ("($0 + $1)", &[F, F]),
            ("($0 * $1)", &[F, F]),
            ("($0 / $1)", &[F, F]),
            ("FLOOR($0)", &[F]),
            ("SQRT($0)", &[F]),
            ("CAST($0 AS DOUBLE)", &[N]),
        ],
        B => &[
            ("($0 = $1)", &[N, N]),
            ("($0 < $1)", &[N, N]),
            ("($0 >= $1)", &[T, T]),
            ("($0 <> $1)", &[F, F]),
            ("($0 <= $1)", &[F, F]),
            ("($0 AND $1)", &[B, B]),
            ("($0 OR $1)", &[B, B]),
            ("(NOT $0)", &[B]),
            ("($0 IS NULL)", &[N]),
            ("($0 IS NOT NULL)", &[T]),
            ("($0 IS TRUE)", &[B]),
            ("($0 IS NOT FALSE)", &[B]),
            ("($0 IS DISTINCT FROM $1)", &[N, N]),
            ("($0 IS NOT DISTINCT FROM $1)", &[F, F]),
            ("($0 BETWEEN $1 AND $2)", &[N, N, N]),
            ("($0 IN (1, 7, NULL))", &[N]),
            ("($0 NOT IN ('a', 'b%'))", &[T]),
            ("($0 IN ($1, $2))", &[T, T, T]),
            ("($0 LIKE '%b%')", &[T]),
            ("($0 LIKE '_b%')", &[T]),
            ("($0 LIKE 'b\\%' ESCAPE '\\')", &[T]),
            ("STARTS_WITH($0, $1)", &[T, T]),
        ],
    }
}

fn tree(dice: &mut Dice, of: Type, depth: usize) -> Tree {
    if depth == 0 || dice.roll(4) == 0 {
        if dice.roll(3) > 0 {
            return Tree::Column(of, dice.roll(2));
        }
        return Tree::Value(of, value(dice, of));
    }
    let (sql, parts) = dice.one(calls(of));
    Tree::Call(sql, parts.iter().map(|part| tree(dice, *part, depth - 1)).collect())
}

fn value(dice: &mut Dice, of: Type) -> V {
    match of {
        Type::Number => dice.one(&NUMBERS).map_or(V::Null, V::Number),
        Type::Text => dice.one(&TEXTS).map_or(V::Null, |text| V::Text(text.to_owned())),
        Type::Float => dice.one(&FLOATS).map_or(V::Null, V::Float),
        Type::Truth => dice.one(&TRUTHS).map_or(V::Null, V::Truth),
    }
}

fn column(of: Type, number: usize) -> usize {
    of as usize * 2 + number
}

const NAMES: [&str; 8] = ["n0", "n1", "t0", "t1", "f0", "f1", "b0", "b1"];

fn sql_of(tree: &Tree) -> String {
    match tree {
        Tree::Column(of, number) => NAMES[column(*of, *number)].to_owned(),
        Tree::Value(of, V::Null) => {
            let of = match of {
                Type::Number => "BIGINT",
                Type::Text => "VARCHAR",
                Type::Float => "DOUBLE",
                Type::Truth => "BOOLEAN",
            };
            format!("CAST(NULL AS {of})")
        }
        // A small integer literal is an INT.
        Tree::Value(_, V::Number(number)) => format!("CAST('{number}' AS BIGINT)"),
        Tree::Value(_, V::Text(text)) => format!("'{}'", text.replace('\'', "''")),
        Tree::Value(_, V::Float(number)) => format!("CAST('{number}' AS DOUBLE)"),
        Tree::Value(_, V::Truth(truth)) => truth.to_string(),
        Tree::Call(text, parts) => parts
            .iter()
            .enumerate()
            .fold((*text).to_owned(), |text, (place, part)| {
                text.replacen(&format!("${place}"), &sql_of(part).replace('$', "\u{1}"), 1)
            }),
    }
}

fn like(text: &str, pattern: &[char]) -> bool {
    let text: Vec<char> = text.chars().collect();
    match pattern.split_first() {
        None => text.is_empty(),
        Some(('%', rest)) => (0..=text.len()).any(|from| like(&text[from..].iter().collect::<String>(), rest)),
        Some((one, rest)) => match text.split_first() {
            Some((first, text)) => (*one == '_' || one == first) && like(&text.iter().collect::<String>(), rest),
            None => false,
        },
    }
}

fn equal(one: &V, other: &V) -> Option<bool> {
    match (one, other) {
        (V::Null, _) | (_, V::Null) => None,
        (one, other) => Some(one == other),
    }
}

fn truth(value: &V) -> Option<bool> {
    match value {
        V::Truth(truth) => Some(*truth),
        _ => None,
    }
}

fn eval(tree: &Tree, row: &[V]) -> V {
    let (sql, parts) = match tree {
        Tree::Column(of, number) => return row[column(*of, *number)].clone(),
        Tree::Value(_, value) => return value.clone(),
        Tree::Call(sql, parts) => (*sql, parts),
    };
    let of: Vec<V> = parts.iter().map(|part| eval(part, row)).collect();
    let number = |value: Option<i64>| value.map_or(V::Null, V::Number);
    let answer = |value: Option<bool>| value.map_or(V::Null, V::Truth);
    match (sql, &of[..]) {
        ("COALESCE($0, $1)", [one, other]) => {
            if *one == V::Null {
                other.clone()
            } else {
                one.clone()
            }
        }
        ("NULLIF($0, $1)", [one, other]) => {
            if equal(one, other) == Some(true) {
                V::Null
            } else {
                one.clone()
            }
        }
        ("GREATEST($0, $1)" | "LEAST($0, $1)", [one, other]) => match (one, other) {
            (V::Number(one), V::Number(other)) if sql.starts_with('G') => V::Number(*one.max(other)),
            (V::Number(one), V::Number(other)) => V::Number(*one.min(other)),
            (V::Null, other) => other.clone(),
            (one, _) => one.clone(),
        },
        ("CASE WHEN $0 THEN $1 WHEN $2 THEN $3 END", [first, one, second, other]) => {
            match (truth(first), truth(second)) {
                (Some(true), _) => one.clone(),
                (_, Some(true)) => other.clone(),
                _ => V::Null,
            }
        }
        ("CASE WHEN $0 THEN $1 ELSE $2 END", [first, one, other]) => match truth(first) {
            Some(true) => one.clone(),
            _ => other.clone(),
        },
        ("($0 AND $1)", [one, other]) => answer(match (truth(one), truth(other)) {
            (Some(false), _) | (_, Some(false)) => Some(false),
            (Some(true), Some(true)) => Some(true),
            _ => None,
        }),
        ("($0 OR $1)", [one, other]) => answer(match (truth(one), truth(other)) {
            (Some(true), _) | (_, Some(true)) => Some(true),
            (Some(false), Some(false)) => Some(false),
            _ => None,
        }),
        ("($0 IS NULL)", [one]) => V::Truth(*one == V::Null),
        ("($0 IS NOT NULL)", [one]) => V::Truth(*one != V::Null),
        ("($0 IS TRUE)", [one]) => V::Truth(truth(one) == Some(true)),
        ("($0 IS NOT FALSE)", [one]) => V::Truth(truth(one) != Some(false)),
        ("($0 IS DISTINCT FROM $1)", [one, other]) => V::Truth(one != other),
        ("($0 IS NOT DISTINCT FROM $1)", [one, other]) => V::Truth(one == other),
        ("($0 BETWEEN $1 AND $2)", [V::Number(value), low, high]) => {
            let above = if let V::Number(low) = low {
                Some(value >= low)
            } else {
                None
            };
            let below = if let V::Number(high) = high {
                Some(value <= high)
            } else {
                None
            };
            answer(match (above, below) {
                (Some(false), _) | (_, Some(false)) => Some(false),
                (Some(true), Some(true)) => Some(true),
                _ => None,
            })
        }
        ("($0 IN ($1, $2))", [value, one, other]) => answer(match (equal(value, one), equal(value, other)) {
            (Some(true), _) | (_, Some(true)) => Some(true),
            (Some(false), Some(false)) => Some(false),
            _ => None,
        }),
        // All remaining functions are NULL if an operand is.
        (_, of) if of.contains(&V::Null) => V::Null,
        ("($0 + $1)", [V::Number(one), V::Number(other)]) => number(one.checked_add(*other)),
        ("($0 - $1)", [V::Number(one), V::Number(other)]) => number(one.checked_sub(*other)),
        ("($0 * $1)", [V::Number(one), V::Number(other)]) => number(one.checked_mul(*other)),
        ("($0 / $1)", [V::Number(one), V::Number(other)]) => number(one.checked_div(*other)),
        ("MOD($0, $1)", [V::Number(one), V::Number(other)]) => number((*other != 0).then(|| one.wrapping_rem(*other))),
        ("(- $0)", [V::Number(one)]) => number(one.checked_neg()),
        ("ABS($0)", [V::Number(one)]) => number(one.checked_abs()),
        ("CAST(LENGTH($0) AS BIGINT)", [V::Text(text)]) => V::Number(text.chars().count() as i64),
        ("CAST(POSITION($0 IN $1) AS BIGINT)", [V::Text(part), V::Text(text)]) => {
            let ends = (0..=text.len()).filter(|at| text.is_char_boundary(*at));
            let found = ends.enumerate().find(|(_, at)| text[*at..].starts_with(part.as_str()));
            V::Number(found.map_or(0, |(place, _)| place as i64 + 1))
        }
        ("CAST($0 AS BIGINT)", [V::Text(text)]) => number(text.parse().ok()),
        ("($0 || $1)", [V::Text(one), V::Text(other)]) => V::Text(format!("{one}{other}")),
        ("LOWER($0)", [V::Text(text)]) => V::Text(text.to_lowercase()),
        ("UPPER($0)", [V::Text(text)]) => V::Text(text.to_uppercase()),
        ("TRIM($0)", [V::Text(text)]) => V::Text(text.trim_matches(' ').to_owned()),
        ("SUBSTRING($0 FROM $1 FOR $2)", [V::Text(text), V::Number(start), V::Number(length)]) => {
            if *length < 0 {
                return V::Null;
            }
            let inside = |place: i128| place >= i128::from(*start) && place < i128::from(*start) + i128::from(*length);
            let characters = text.chars().enumerate().filter(|(place, _)| inside(*place as i128 + 1));
            V::Text(characters.map(|(_, character)| character).collect())
        }
        ("REPLACE($0, $1, $2)", [V::Text(text), V::Text(what), V::Text(by)]) => V::Text(if what.is_empty() {
            text.clone()
        } else {
            text.replace(what.as_str(), by)
        }),
        ("SPLIT_PART($0, ',', $1)", [V::Text(text), V::Number(part)]) => {
            let parts: Vec<&str> = text.split(',').collect();
            let place = match *part {
                0 => return V::Null,
                part if part > 0 => usize::try_from(part - 1).ok(),
                part => usize::try_from(part.unsigned_abs())
                    .ok()
                    .and_then(|back| parts.len().checked_sub(back)),
            };
            V::Text(
                place
                    .and_then(|place| parts.get(place))
                    .copied()
                    .unwrap_or_default()
                    .to_owned(),
            )
        }
        ("CAST($0 AS VARCHAR)", [V::Number(one)]) => V::Text(one.to_string()),
        ("($0 + $1)", [V::Float(one), V::Float(other)]) => V::Float(one + other),
        ("($0 * $1)", [V::Float(one), V::Float(other)]) => V::Float(one * other),
        ("($0 / $1)", [V::Float(one), V::Float(other)]) => {
            if *other == 0.0 {
                V::Null
            } else {
                V::Float(one / other)
            }
        }
        ("FLOOR($0)", [V::Float(one)]) => V::Float(one.floor()),
        ("SQRT($0)", [V::Float(one)]) => {
            if *one < 0.0 {
                V::Null
            } else {
                V::Float(one.sqrt())
            }
        }
        ("CAST($0 AS DOUBLE)", [V::Number(one)]) => V::Float(*one as f64),
        ("($0 = $1)", [one, other]) => V::Truth(one == other),
        ("($0 < $1)", [V::Number(one), V::Number(other)]) => V::Truth(one < other),
        ("($0 >= $1)", [V::Text(one), V::Text(other)]) => V::Truth(one >= other),
        ("($0 <> $1)", [V::Float(one), V::Float(other)]) => V::Truth(one != other),
        ("($0 <= $1)", [V::Float(one), V::Float(other)]) => V::Truth(one <= other),
        ("(NOT $0)", [V::Truth(one)]) => V::Truth(!one),
        ("($0 IN (1, 7, NULL))", [V::Number(one)]) => answer([1, 7].contains(one).then_some(true)),
        ("($0 NOT IN ('a', 'b%'))", [V::Text(text)]) => V::Truth(!["a", "b%"].contains(&text.as_str())),
        ("($0 LIKE '%b%')", [V::Text(text)]) => V::Truth(like(text, &['%', 'b', '%'])),
        ("($0 LIKE '_b%')", [V::Text(text)]) => V::Truth(like(text, &['_', 'b', '%'])),
        ("($0 LIKE 'b\\%' ESCAPE '\\')", [V::Text(text)]) => V::Truth(text == "b%"),
        ("STARTS_WITH($0, $1)", [V::Text(text), V::Text(start)]) => V::Truth(text.starts_with(start.as_str())),
        other => unreachable!("{other:?}"),
    }
}

/// Returns true if a subexpression is constant arithmetic that yields NULL from operands that are not NULL.
fn has_no_result(tree: &Tree) -> bool {
    let Tree::Call(sql, parts) = tree else { return false };
    let calculates = ["($0 + $1)", "($0 - $1)", "($0 * $1)", "($0 / $1)", "MOD($0, $1)"].contains(sql);
    let there = parts
        .iter()
        .all(|part| value_of(part).is_some_and(|value| value != V::Null));
    (calculates && there && value_of(tree) == Some(V::Null)) || parts.iter().any(has_no_result)
}

/// The value of a subexpression, if it can be folded to a constant.
fn value_of(tree: &Tree) -> Option<V> {
    match tree {
        Tree::Column(..) => None,
        Tree::Value(_, value) => Some(value.clone()),
        Tree::Call(_, parts) if parts.iter().all(|part| value_of(part).is_some()) => Some(eval(tree, &[])),
        // FALSE AND x is FALSE, whatever x is.
        Tree::Call("($0 AND $1)" | "($0 OR $1)", parts) => {
            let decides = V::Truth(matches!(tree, Tree::Call("($0 OR $1)", _)));
            parts
                .iter()
                .any(|part| value_of(part).as_ref() == Some(&decides))
                .then_some(decides)
        }
        Tree::Call(..) => None,
    }
}

fn batch(rows: &[Vec<V>], schema: &proffer_stream_engine::batch::SchemaRef) -> RecordBatch {
    let each = |column: usize| rows.iter().map(move |row| row[column].clone());
    let columns = (0..8).map(|column| -> ArrayRef {
        let values = each(column);
        match column / 2 {
            0 => Arc::new(
                values
                    .map(|value| {
                        if let V::Number(value) = value {
                            Some(value)
                        } else {
                            None
                        }
                    })
                    .collect::<Int64Array>(),
            ),
            1 => Arc::new(
                values
                    .map(|value| if let V::Text(value) = value { Some(value) } else { None })
                    .collect::<StringArray>(),
            ),
            2 => Arc::new(
                values
                    .map(|value| if let V::Float(value) = value { Some(value) } else { None })
                    .collect::<Float64Array>(),
            ),
            _ => Arc::new(values.map(|value| truth(&value)).collect::<BooleanArray>()),
        }
    });
    RecordBatch::try_new(Arc::clone(schema), columns.collect()).unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]
    #[test]
    fn an_expression_gives_for_each_row_what_it_gives_for_that_row_alone(seed: u64) {
        let mut dice = Dice(seed);
        let of = dice.one(&[Type::Number, Type::Text, Type::Float, Type::Truth]);
        let tree = tree(&mut dice, of, 4);
        let text = sql_of(&tree).replace('\u{1}', "$");
        let script = format!(
            "CREATE SOURCE t (n0 BIGINT, n1 BIGINT, t0 VARCHAR, t1 VARCHAR, f0 DOUBLE, f1 DOUBLE, b0 BOOLEAN, b1 BOOLEAN)
             WITH (connector = 'generator');
             CREATE SINK s WITH (connector = 'blackhole');
             INSERT INTO s SELECT *, {text} AS result FROM t",
        );
        let plan = match sql::plan(&script) {
            Ok(plan) => plan,
            // Constant overflow and division by zero are rejected.
            Err(error) => {
                prop_assert!(has_no_result(&tree), "{}", error);
                return Ok(());
            }
        };
        let rows: Vec<Vec<V>> = (0..20)
            .map(|_| {
                let types = [Type::Number, Type::Text, Type::Float, Type::Truth];
                types.iter().flat_map(|of| [value(&mut dice, *of), value(&mut dice, *of)]).collect()
            })
            .collect();
        // A common subexpression is computed in a separate projection.
        let first = batch(&rows, &plan.nodes[0].schema);
        let last = plan.nodes.iter().fold(first, |batch, node| match &node.kind {
            Kind::Project(exprs) => {
                let columns = exprs.iter().map(|expr| expr.try_evaluate(&batch).unwrap()).collect();
                RecordBatch::try_new(Arc::clone(&node.schema), columns).unwrap()
            }
            _ => batch,
        });
        let results = last.column(8);
        prop_assert_eq!(results.len(), rows.len());
        for (place, row) in rows.iter().enumerate() {
            let found = match Value::from_array(results, place) {
                Value::Null => V::Null,
                Value::Boolean(value) => V::Truth(value),
                Value::BigInt(value) => V::Number(value),
                Value::Double(value) => V::Float(value),
                Value::Text(value) => V::Text(value),
                other => panic!("{other:?}"),
            };
            prop_assert_eq!(&found, &eval(&tree, row), "{} of {:?}", text, row);
        }
    }
}
