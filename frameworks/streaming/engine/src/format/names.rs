//! Which column a name in a file or record means: the one of exactly that name; else the one that differs from it by nothing
//! but the case of letters, unless two columns do.

use std::collections::{HashMap, HashSet};

use super::{Columns, Unfit};

/// How much of a list is told.
const TOLD_MAX: usize = 20;

/// The columns of a source by their names.
#[derive(Debug)]
pub(super) struct Names(Vec<Name>);

#[derive(Debug)]
struct Name {
    exact: String,
    /// In small letters; none where another column has the same.
    folded: Option<String>,
    /// Its place among the columns that are wanted.
    wanted: Option<usize>,
}

/// What a name means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Meaning {
    /// A column that is wanted.
    Column(usize),
    /// The same, but for the case of letters: it counts where there is no exact name.
    Like(usize),
    /// A column that nobody wants.
    Unused,
    Unknown,
}

impl Names {
    pub(super) fn new(columns: &Columns) -> Names {
        let declared = columns.declared().fields();
        let folded: Vec<_> = declared.iter().map(|field| field.name().to_lowercase()).collect();
        let name = |(place, folded_name): (usize, &String)| Name {
            exact: declared[place].name().clone(),
            folded: (folded.iter().filter(|other| *other == folded_name).count() == 1).then(|| folded_name.clone()),
            wanted: columns.wanted().index_of(declared[place].name()).ok(),
        };
        Names(folded.iter().enumerate().map(name).collect())
    }

    pub(super) fn find(&self, name: &[u8]) -> Meaning {
        if let Some(found) = self.0.iter().find(|known| known.exact.as_bytes() == name) {
            return found.wanted.map_or(Meaning::Unused, Meaning::Column);
        }
        let like = |known: &&Name| known.folded.as_ref().is_some_and(|folded| same(folded, name));
        match self.0.iter().find(like) {
            Some(found) => found.wanted.map_or(Meaning::Unused, Meaning::Like),
            None => Meaning::Unknown,
        }
    }
}

/// Whether a name is the one in small letters.
fn same(folded: &str, name: &[u8]) -> bool {
    if name.is_ascii() {
        return folded.as_bytes().eq_ignore_ascii_case(name);
    }
    std::str::from_utf8(name).is_ok_and(|name| name.to_lowercase() == folded)
}

impl Columns {
    /// The names of the columns under a header. An empty third name is `column_3`, and a second `a` is `a_2`.
    pub(crate) fn header_names<'a>(header: impl IntoIterator<Item = &'a str>) -> Vec<String> {
        let header: Vec<&str> = header.into_iter().map(str::trim).collect();
        let mut taken: HashSet<String> = header.iter().map(|name| (*name).to_owned()).collect();
        let mut counts: HashMap<&str, usize> = HashMap::new();
        let name = |(index, &name): (usize, &&'a str)| {
            let count = counts.entry(name).and_modify(|count| *count += 1).or_insert(1);
            let mut made = match (name, *count) {
                ("", _) => format!("column_{}", index + 1),
                (_, 1) => return name.to_owned(),
                (_, count) => format!("{name}_{count}"),
            };
            while !taken.insert(made.clone()) {
                made.push('_');
            }
            made
        };
        header.iter().enumerate().map(name).collect()
    }

    /// For each column that is wanted the place of its name among those that a file has.
    ///
    /// # Errors
    /// None of the declared columns is there.
    pub fn places<'a>(&self, found: impl IntoIterator<Item = &'a str>) -> Result<Vec<Option<usize>>, Unfit> {
        let found: Vec<_> = found.into_iter().collect();
        let names = Names::new(self);
        let meanings: Vec<_> = found.iter().map(|name| names.find(name.as_bytes())).collect();
        if meanings.iter().all(|meaning| *meaning == Meaning::Unknown) && !names.0.is_empty() {
            let declared = self.declared().fields().iter().map(|field| field.name().as_str());
            return Err(Unfit::new(format!(
                "expected the columns {}, found {}",
                list(declared),
                list(found.into_iter())
            )));
        }
        let place = |column| {
            let of = |meaning| meanings.iter().position(|found| *found == meaning);
            of(Meaning::Column(column)).or_else(|| of(Meaning::Like(column)))
        };
        Ok((0..self.wanted().fields().len()).map(place).collect())
    }
}

fn list<'a>(names: impl ExactSizeIterator<Item = &'a str>) -> String {
    let more = names.len().saturating_sub(TOLD_MAX);
    let mut told: Vec<_> = names.take(TOLD_MAX).map(|name| format!("{name:?}")).collect();
    if more > 0 {
        told.push(format!("{more} more"));
    }
    match told.is_empty() {
        true => "none".to_owned(),
        false => told.join(", "),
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
            columns.places(["ID", "GRÖSSE", "GRÖßE"]),
            Ok(vec![Some(2), Some(0), None])
        );
        assert_eq!(columns.places(["ID", "id", "Id"]), Ok(vec![None, Some(1), None]));
        // Which of the two it is nobody can say.
        assert_eq!(columns.places(["a", "id"]), Ok(vec![None, Some(1), None]));
        assert_eq!(columns.places(["a"]), Ok(vec![None, None, None]));
    }

    #[test]
    fn where_no_column_is_there_it_is_told_what_is() {
        let told = columns(&["id", "name"], &[0]).places(["id;name"]).unwrap_err();
        assert_eq!(
            told.to_string(),
            r#"expected the columns "id", "name", found "id;name""#
        );
    }
}
