//! The `array` field: the indices or items of a step's tasks.

use proffer_proto::Rejection;
use proffer_task_spec::fields::describe_value;
use proffer_task_spec::values::{check_count, check_text};
use serde::Serialize;
use serde_json::Value;

use crate::indices::Indices;

pub(super) const ITEMS_MAX: usize = 100_000;
const ITEM_BYTES_MAX: usize = 8192;
const RANGES_MAX: usize = 1000;
/// The indices that ranges with a step may expand to. They are merged before `RANGES_MAX` applies.
const STEPPED_MAX: usize = 10 * RANGES_MAX;

const ACCEPTED: &str = "ranges such as `1-100,250` or `1-99:2`, a list of items, or in a job file `{lines: FILE}`";

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(untagged)]
pub(crate) enum Array {
    Indices(Indices),
    /// One task for each item, with indices from 0.
    Items(Vec<String>),
}

impl Array {
    pub(super) fn read(value: Value) -> Result<Self, Rejection> {
        let array = match value {
            Value::String(text) => {
                let invalid = |problem| Rejection::new("", format!("is {text:?}, which {problem}"), ACCEPTED);
                let indices = Indices::parse(&text, STEPPED_MAX).map_err(invalid)?;
                if indices.ranges().len() > RANGES_MAX {
                    let problem = format!("has {} separate ranges or indices", indices.ranges().len());
                    let accepted =
                        format!("up to {RANGES_MAX}; for more, use items, or multiply JOB_INDEX in the task");
                    return Err(Rejection::new("", problem, accepted));
                }
                Self::Indices(indices)
            }
            Value::Array(items) => {
                check_count("", items.len(), ITEMS_MAX)?;
                let items = items.into_iter().enumerate();
                let items = items.map(|(index, item)| read_item(item).map_err(|rejection| rejection.at(index)));
                Self::Items(items.collect::<Result<_, _>>()?)
            }
            other => return Err(Rejection::new("", format!("is {}", describe_value(&other)), ACCEPTED)),
        };
        match array.indices().is_empty() {
            true => Err(Rejection::new("", "is empty", "at least one index or item")),
            false => Ok(array),
        }
    }

    pub(crate) fn indices(&self) -> Indices {
        match self {
            Self::Indices(indices) => indices.clone(),
            Self::Items(items) if items.is_empty() => Indices::default(),
            Self::Items(items) => Indices::range(0..=items.len() as u32 - 1),
        }
    }

    pub(crate) fn items(&self) -> &[String] {
        match self {
            Self::Indices(_) => &[],
            Self::Items(items) => items,
        }
    }

    pub(crate) fn item(&self, index: u32) -> Option<&str> {
        self.items().get(index as usize).map(String::as_str)
    }
}

fn read_item(item: Value) -> Result<String, Rejection> {
    match item {
        Value::String(text) => check_text("", &text, 0, ITEM_BYTES_MAX).map(|()| text),
        Value::Number(number) => Ok(number.to_string()),
        other => Err(Rejection::new("", format!("is {}", describe_value(&other)), "a string")),
    }
}
