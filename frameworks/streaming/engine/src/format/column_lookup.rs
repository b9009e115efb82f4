//! Lookup of a source's declared columns by the field names in a record. An exact match wins. Otherwise names match
//! case-insensitively, unless that is ambiguous. The *used* (or *wanted*) columns are the declared columns that the job
//! reads.

use std::collections::{HashMap, HashSet};

use super::{Columns, DecodeError};

/// The maximum number of names listed in an error.
const LISTED_MAX: usize = 20;

#[derive(Debug)]
pub(super) struct ColumnLookup(Vec<ColumnName>);

#[derive(Debug)]
struct ColumnName {
    exact: String,
    /// The lower-case name, or `None` if another column has the same lower-case name.
    folded: Option<String>,
    /// The column's index among the used columns, or `None` if the job does not use it.
    used_index: Option<usize>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NameMatch {
    /// An exact match with a used column.
    Column(usize),
    /// A case-insensitive match with a used column. It applies only if no field matches exactly.
    CaseInsensitive(usize),
    /// A declared column that the job does not use.
    Unused,
    Unknown,
}

impl ColumnLookup {
    pub(super) fn new(columns: &Columns) -> ColumnLookup {
        let declared = columns.declared().fields();
        let folded: Vec<_> = declared.iter().map(|field| field.name().to_lowercase()).collect();
        let name = |(index, folded_name): (usize, &String)| ColumnName {
            exact: declared[index].name().clone(),
            folded: (folded.iter().filter(|other| *other == folded_name).count() == 1).then(|| folded_name.clone()),
            used_index: columns.wanted().index_of(declared[index].name()).ok(),
        };
        ColumnLookup(folded.iter().enumerate().map(name).collect())
    }

    pub(super) fn find(&self, name: &[u8]) -> NameMatch {
        if let Some(found) = self.0.iter().find(|column| column.exact.as_bytes() == name) {
            return found.used_index.map_or(NameMatch::Unused, NameMatch::Column);
        }
        let matches_folded =
            |column: &&ColumnName| column.folded.as_ref().is_some_and(|folded| equals_folded(folded, name));
        match self.0.iter().find(matches_folded) {
            Some(found) => found.used_index.map_or(NameMatch::Unused, NameMatch::CaseInsensitive),
            None => NameMatch::Unknown,
        }
    }
}

/// Returns true if `name` in lower case equals `folded`.
fn equals_folded(folded: &str, name: &[u8]) -> bool {
    if name.is_ascii() {
        return folded.as_bytes().eq_ignore_ascii_case(name);
    }
    std::str::from_utf8(name).is_ok_and(|name| name.to_lowercase() == folded)
}

impl Columns {
    /// Makes the names of a header unique. An empty third name becomes `column_3`, and a second `a` becomes `a_2`.
    pub(crate) fn header_names<'a>(header: impl IntoIterator<Item = &'a str>) -> Vec<String> {
        let header: Vec<&str> = header.into_iter().map(str::trim).collect();
        let mut taken: HashSet<String> = header.iter().map(|name| (*name).to_owned()).collect();
        let mut counts: HashMap<&str, usize> = HashMap::new();
        let name = |(index, &name): (usize, &&'a str)| {
            let count = counts.entry(name).and_modify(|count| *count += 1).or_insert(1);
            let mut unique = match (name, *count) {
                ("", _) => format!("column_{}", index + 1),
                (_, 1) => return name.to_owned(),
                (_, count) => format!("{name}_{count}"),
            };
            while !taken.insert(unique.clone()) {
                unique.push('_');
            }
            unique
        };
        header.iter().enumerate().map(name).collect()
    }

    /// Returns, for each used column, its index among the field names `found`, or `None` if it is missing there.
    ///
    /// # Errors
    /// If `found` contains none of the declared columns.
    pub fn field_indices<'a>(
        &self,
        found: impl IntoIterator<Item = &'a str>,
    ) -> Result<Vec<Option<usize>>, DecodeError> {
        let found: Vec<_> = found.into_iter().collect();
        let names = ColumnLookup::new(self);
        let matches: Vec<_> = found.iter().map(|name| names.find(name.as_bytes())).collect();
        if matches.iter().all(|name_match| *name_match == NameMatch::Unknown) && self.data_columns().next().is_some() {
            let declared = self.declared().fields().iter().map(|field| field.name().as_str());
            return Err(DecodeError::new(format!(
                "expected the columns {}, found {}",
                format_names(declared),
                format_names(found.into_iter())
            )));
        }
        let index = |column| {
            let position_of = |name_match| matches.iter().position(|found| *found == name_match);
            position_of(NameMatch::Column(column)).or_else(|| position_of(NameMatch::CaseInsensitive(column)))
        };
        Ok((0..self.wanted().fields().len()).map(index).collect())
    }
}

fn format_names<'a>(names: impl ExactSizeIterator<Item = &'a str>) -> String {
    let more = names.len().saturating_sub(LISTED_MAX);
    let mut listed: Vec<_> = names.take(LISTED_MAX).map(|name| format!("{name:?}")).collect();
    if more > 0 {
        listed.push(format!("{more} more"));
    }
    match listed.is_empty() {
        true => "none".to_owned(),
        false => listed.join(", "),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::batch::{DataType, Field, Schema};

    fn columns(names: &[&str], used: &[usize]) -> Columns {
        let fields = names.iter().map(|name| Field::new(*name, DataType::Int64, true));
        Columns::new(&Arc::new(Schema::new(fields.collect::<Vec<_>>())), used)
    }

    #[test]
    fn the_exact_name_comes_first_and_then_the_one_in_another_case() {
        let columns = columns(&["id", "Größe", "a", "A"], &[1, 0, 3]);
        assert_eq!(
            columns.field_indices(["ID", "GRÖSSE", "GRÖßE"]),
            Ok(vec![Some(2), Some(0), None])
        );
        assert_eq!(columns.field_indices(["ID", "id", "Id"]), Ok(vec![None, Some(1), None]));
        // The name is ambiguous between two columns.
        assert_eq!(columns.field_indices(["a", "id"]), Ok(vec![None, Some(1), None]));
        assert_eq!(columns.field_indices(["a"]), Ok(vec![None, None, None]));
    }

    #[test]
    fn a_header_without_declared_columns_lists_its_names() {
        let listed = columns(&["id", "name"], &[0]).field_indices(["id;name"]).unwrap_err();
        assert_eq!(
            listed.to_string(),
            r#"expected the columns "id", "name", found "id;name""#
        );
    }
}
