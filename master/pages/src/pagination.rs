//! Server-side sorting and pagination of tables.
//!
//! Pagination is by keyset: a page starts after the sort key and id of the previous page's last row. This ensures that
//! no row is repeated or skipped while rows are added and removed.

use std::cmp::Ordering;

use crate::components::{Cell, ColumnHeader, Row, Table, TableCell};
use crate::links;
use crate::query::Query;
use crate::state_labels::Icon;
use crate::text::{count, encoded, name};

/// The number of rows on a page.
pub(crate) const PAGE_SIZE: usize = 100;

/// The sort key of a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Key<'a> {
    Number(i64),
    Text(&'a str),
}

impl Key<'_> {
    fn encode(&self) -> String {
        match self {
            Self::Number(number) => format!("n{number}"),
            Self::Text(text) => format!("t{text}"),
        }
    }

    fn decode(text: &str) -> Option<Key<'_>> {
        match text.split_at_checked(1)? {
            ("n", number) => number.parse().ok().map(Key::Number),
            ("t", text) => Some(Key::Text(text)),
            _ => None,
        }
    }
}

impl From<u64> for Key<'_> {
    fn from(number: u64) -> Self {
        Self::Number(i64::try_from(number).unwrap_or(i64::MAX))
    }
}

/// A column, with its cell renderer and sort key.
pub(crate) struct Column<'a, T> {
    key: &'static str,
    title: &'static str,
    class: &'static str,
    sort_key: Box<dyn Fn(&T) -> Key<'a> + 'a>,
    cell: Box<dyn Fn(&T) -> Cell + 'a>,
}

impl<'a, T> Column<'a, T> {
    /// Creates a text column. Its initial sort order is ascending.
    pub(crate) fn text(
        key: &'static str,
        title: &'static str,
        sort_key: impl Fn(&T) -> Key<'a> + 'a,
        cell: impl Fn(&T) -> Cell + 'a,
    ) -> Self {
        Self {
            key,
            title,
            class: "",
            sort_key: Box::new(sort_key),
            cell: Box::new(cell),
        }
    }

    /// Creates a numeric column. Its initial sort order is descending.
    pub(crate) fn number(
        key: &'static str,
        title: &'static str,
        sort_key: impl Fn(&T) -> Key<'a> + 'a,
        cell: impl Fn(&T) -> Cell + 'a,
    ) -> Self {
        Self {
            class: "num",
            ..Self::text(key, title, sort_key, cell)
        }
    }

    /// Creates a column of user-provided names.
    pub(crate) fn name(key: &'static str, title: &'static str, get: impl Fn(&T) -> &'a str + Copy + 'a) -> Self {
        let cell = move |row: &T| Cell::Text(name(get(row)));
        Self::text(key, title, move |row| Key::Text(get(row)), cell)
    }

    /// Creates the column of state icons and labels, which sorts by `rank`.
    pub(crate) fn state(rank: impl Fn(&T) -> i64 + 'a, get: impl Fn(&T) -> (Icon, &'static str) + 'a) -> Self {
        let cell = move |row: &T| Cell::State(get(row).0, get(row).1.to_owned());
        Self::text("state", "State", move |row| Key::Number(rank(row)), cell)
    }

    /// Creates a column of user-provided names that link to `url`.
    pub(crate) fn link(
        key: &'static str,
        title: &'static str,
        get: impl Fn(&T) -> &'a str + Copy + 'a,
        url: impl Fn(&T) -> String + 'a,
    ) -> Self {
        let cell = move |row: &T| Cell::named(get(row), url(row));
        Self::text(key, title, move |row| Key::Text(get(row)), cell)
    }

    /// Creates a column of links to roles.
    pub(crate) fn role(key: &'static str, get: impl Fn(&T) -> &'a str + Copy + 'a) -> Self {
        Self::link(key, "Role", get, move |row| links::role(get(row)))
    }

    /// Creates a column of formatted numbers.
    pub(crate) fn amount(
        key: &'static str,
        title: &'static str,
        format: fn(u64) -> String,
        get: impl Fn(&T) -> u64 + Copy + 'a,
    ) -> Self {
        let cell = move |row: &T| Cell::Text(format(get(row)));
        Self::number(key, title, move |row| get(row).into(), cell)
    }

    /// Creates a column of timestamps, which sorts newest first.
    pub(crate) fn time(
        key: &'static str,
        title: &'static str,
        now: i64,
        get: impl Fn(&T) -> Option<i64> + Copy + 'a,
    ) -> Self {
        let cell = move |row: &T| Cell::time(get(row), now);
        Self::number(key, title, move |row| Key::Number(get(row).unwrap_or_default()), cell)
    }

    /// Sets the CSS class.
    pub(crate) fn class(mut self, class: &'static str) -> Self {
        self.class = class;
        self
    }
}

/// A row's unique id, which also breaks ties.
type Id<'a> = (&'a str, &'a str);

/// The definition of a table.
pub(crate) struct List<'a, T> {
    pub columns: Vec<Column<'a, T>>,
    /// The id of a row.
    pub id: fn(&T) -> Id<'a>,
    /// The default sort order: a column key, with a leading `-` for descending.
    pub order: &'static str,
}

/// Compares two sort keys in the given direction.
fn compare(descending: bool, key: &Key<'_>, other: &Key<'_>) -> Ordering {
    let by_key = key.cmp(other);
    if descending { by_key.reverse() } else { by_key }
}

struct KeyedRow<'a, T> {
    key: Key<'a>,
    row: T,
}

/// Selects the [`PAGE_SIZE`] rows that sort first, and returns them unsorted, with the total count. Only a few
/// candidate rows are kept, so that they stay in the CPU cache and most rows take one comparison.
fn first_page<R>(rows: impl Iterator<Item = R>, order: impl Fn(&R, &R) -> Ordering) -> (Vec<R>, usize) {
    const CANDIDATES_MAX: usize = 8 * PAGE_SIZE;
    let truncate = |candidates: &mut Vec<R>| {
        if candidates.len() > PAGE_SIZE {
            candidates.select_nth_unstable_by(PAGE_SIZE - 1, &order);
            candidates.truncate(PAGE_SIZE);
        }
    };
    let (mut candidates, mut count, mut is_truncated) = (Vec::new(), 0, false);
    for row in rows {
        count += 1;
        if is_truncated && order(&row, &candidates[PAGE_SIZE - 1]).is_gt() {
            continue;
        }
        candidates.push(row);
        if candidates.len() == CANDIDATES_MAX {
            truncate(&mut candidates);
            is_truncated = true;
        }
    }
    truncate(&mut candidates);
    (candidates, count)
}

impl<'a, T> List<'a, T> {
    /// Builds the page that the query asks for.
    pub(crate) fn table(&self, rows: Vec<T>, query: &Query) -> Table {
        let order = query.get("sort").unwrap_or(self.order);
        let find = |order: &str| {
            self.columns
                .iter()
                .find(|column| column.key == order.trim_start_matches('-'))
        };
        let (column, order) = match (find(order), find(self.order).or(self.columns.first())) {
            (Some(requested), _) => (requested, order),
            (None, Some(default)) => (default, self.order),
            (None, None) => return Table::default(),
        };
        let descending = order.starts_with('-');
        let total = rows.len();
        let sorted = rows.into_iter().map(|row| KeyedRow {
            key: (column.sort_key)(&row),
            row,
        });
        let id = query.get("id").unwrap_or_default();
        let id = id.split_once('\n').unwrap_or((id, ""));
        let [before, after] = ["before", "after"].map(|name| query.get(name).and_then(Key::decode));
        let id_of = |row: &KeyedRow<'a, T>| (self.id)(&row.row);
        let in_order = |row: &KeyedRow<'a, T>, other: &KeyedRow<'a, T>| {
            compare(descending, &row.key, &other.key).then_with(|| id_of(row).cmp(&id_of(other)))
        };
        let compare_to_cursor =
            |row: &KeyedRow<'a, T>, key: &Key<'_>| compare(descending, &row.key, key).then_with(|| id_of(row).cmp(&id));
        let (mut rows, start) = if let Some(before) = before {
            let earlier = sorted.filter(|row| compare_to_cursor(row, &before).is_lt());
            let (rows, earlier) = first_page(earlier, |row, other| in_order(other, row));
            (rows, earlier.saturating_sub(PAGE_SIZE))
        } else {
            let is_after = |row: &KeyedRow<'a, T>| after.is_none_or(|after| compare_to_cursor(row, &after).is_gt());
            let (rows, later) = first_page(sorted.filter(is_after), in_order);
            (rows, total - later)
        };
        rows.sort_unstable_by(in_order);
        let end = start + rows.len();
        let cursor_url = |row: &KeyedRow<'a, T>, name: &str| {
            let id = match id_of(row) {
                (id, "") => id.to_owned(),
                (id, scope) => format!("{id}\n{scope}"),
            };
            query.with(&[(name, &row.key.encode()), ("id", &id)])
        };
        Table {
            headers: self.headers(query, column.key, descending),
            range: match total > PAGE_SIZE {
                true => format!(
                    "{}–{} of {}",
                    count(start as u64 + 1),
                    count(end as u64),
                    count(total as u64)
                ),
                false => String::new(),
            },
            before: rows
                .first()
                .filter(|_| start > 0)
                .map_or_else(String::new, |row| cursor_url(row, "before")),
            next: rows
                .last()
                .filter(|_| end < total)
                .map_or_else(String::new, |row| cursor_url(row, "after")),
            rows: rows.iter().map(|row| self.row(row)).collect(),
            ..Table::default()
        }
    }

    fn row(&self, row: &KeyedRow<'a, T>) -> Row {
        let to_cell = |column: &Column<'a, T>| TableCell {
            class: column.class,
            cell: (column.cell)(&row.row),
        };
        let (id, scope) = (self.id)(&row.row);
        Row {
            key: format!("{}/{}", encoded(id, ""), encoded(scope, "")),
            cells: self.columns.iter().map(to_cell).collect(),
        }
    }

    fn headers(&self, query: &Query, sorted: &str, descending: bool) -> Vec<ColumnHeader> {
        let head = |column: &Column<'a, T>| {
            let is_sorted = column.key == sorted;
            let next_descending = if is_sorted {
                !descending
            } else {
                column.class.starts_with("num")
            };
            let order = format!("{}{}", if next_descending { "-" } else { "" }, column.key);
            ColumnHeader {
                text: column.title,
                class: column.class,
                href: if column.key.is_empty() {
                    String::new()
                } else {
                    query.with(&[("sort", &order)])
                },
                sorted: match (is_sorted, descending) {
                    (false, _) => "",
                    (true, true) => "descending",
                    (true, false) => "ascending",
                },
            }
        };
        self.columns.iter().map(head).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    type Thing = (&'static str, u64);

    fn list() -> List<'static, Thing> {
        List {
            columns: vec![
                Column::text(
                    "name",
                    "Name",
                    |thing: &Thing| Key::Text(thing.0),
                    |thing| Cell::Text(thing.0.to_owned()),
                ),
                Column::number(
                    "size",
                    "Size",
                    |thing: &Thing| thing.1.into(),
                    |thing| Cell::Text(thing.1.to_string()),
                ),
            ],
            id: |thing| (thing.0, ""),
            order: "-size",
        }
    }

    fn sample_rows(number: u64) -> Vec<Thing> {
        let name = |index: u64| -> &'static str { Box::leak(format!("t {index:05}").into_boxed_str()) };
        (0..number).map(|index| (name(index), index / 7)).collect()
    }

    fn query(address: &str) -> Query {
        let (path, query) = address.split_once('?').unwrap_or((address, ""));
        Query::read(path, query)
    }

    #[test]
    fn pages_show_every_row_once_however_rows_come_and_go() {
        let mut total = sample_rows(1234);
        let (mut seen, mut address) = (BTreeSet::new(), "/ui/x".to_owned());
        let mut last = String::new();
        while !address.is_empty() {
            let table = list().table(total.clone(), &query(&address));
            let keys = table.rows.iter().map(|row| row.key.clone());
            for key in keys {
                assert!(seen.insert(key.clone()), "{key} twice");
            }
            // Remove the first rows, and add new ones before and after.
            total.remove(1200 - seen.len().min(1100));
            (last, address) = (address, table.next);
        }
        let gone_before = 1234 - seen.len();
        assert!(
            gone_before <= 13,
            "{gone_before} rows were not shown, though at most 13 were removed"
        );
        let table = list().table(total.clone(), &query(&last));
        let back = list().table(total.clone(), &query(&table.before));
        assert_eq!(back.rows.len(), PAGE_SIZE);
        assert_eq!(list().table(total, &query(&back.next)).rows[0].key, table.rows[0].key);
    }

    #[test]
    fn headings_sort_and_turn_round() {
        let table = list().table(sample_rows(3), &query("/ui/x?q=a"));
        assert_eq!(
            (table.headers[1].sorted, &*table.headers[1].href),
            ("descending", "/ui/x?q=a&sort=size")
        );
        assert_eq!(
            (table.headers[0].sorted, &*table.headers[0].href),
            ("", "/ui/x?q=a&sort=name")
        );
        assert_eq!((&*table.range, &*table.next), ("", ""));
        let table = list().table(sample_rows(301), &query("/ui/x?sort=name"));
        assert_eq!((&*table.range, &*table.rows[0].key), ("1–100 of 301", "t%2000000/"));
        let unknown = list().table(sample_rows(3), &query("/ui/x?sort=nothing&after=broken"));
        assert_eq!(unknown.rows.len(), 3);
    }
}
