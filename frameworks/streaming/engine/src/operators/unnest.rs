//! UNNEST: emits one row for each element of an array.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, Int64Array, RecordBatch, UInt32Array};
use arrow_schema::ArrowError;
use arrow_select::take::take;

use crate::batch::{ROWS_MAX, SchemaRef, batch_with_rows};
use crate::operators::batches::{columns_of, take_columns};
use crate::operators::{Operator, OperatorError, Output};

/// Expands an array column into rows.
#[derive(Debug)]
pub struct Unnest {
    column: usize,
    kept: Vec<usize>,
    outer: bool,
    with_position: bool,
    schema: SchemaRef,
}

impl Unnest {
    /// Creates the operator. It emits the columns `kept`, then the element of `column`. With `outer`, an empty or NULL
    /// array yields one row with NULL. With `with_position`, the 1-based position is appended.
    pub fn new(column: usize, kept: &[usize], outer: bool, with_position: bool, schema: SchemaRef) -> Unnest {
        Unnest {
            column,
            kept: kept.to_vec(),
            outer,
            with_position,
            schema,
        }
    }

    /// Builds one output row for each of `elements`. Each has an input row and, unless that row's array is empty or
    /// NULL, the element's index in Arrow's child array and its 1-based position.
    fn rows(&self, batch: &RecordBatch, elements: &[(u32, Option<(u32, i64)>)]) -> Result<RecordBatch, ArrowError> {
        let rows: UInt32Array = elements.iter().map(|(row, _)| Some(*row)).collect();
        let indices: UInt32Array = elements.iter().map(|(_, element)| Some(element.as_ref()?.0)).collect();
        let mut columns = take_columns(&columns_of(batch, &self.kept), &rows)?;
        let values = take(batch.column(self.column).as_list::<i32>().values(), &indices, None)?;
        match values.as_struct_opt() {
            Some(row) => {
                let valid = (0..row.len()).map(|index| row.is_valid(index).then_some(index as u32));
                columns.extend(take_columns(row.columns(), &valid.collect())?);
            }
            None => columns.push(values),
        }
        if self.with_position {
            let numbers = elements.iter().map(|(_, element)| Some(element.as_ref()?.1));
            columns.push(Arc::new(numbers.collect::<Int64Array>()) as ArrayRef);
        }
        batch_with_rows(&self.schema, columns, elements.len())
    }
}

impl Operator for Unnest {
    fn batch(&mut self, _: usize, batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        let lists = batch.column(self.column).as_list::<i32>();
        let offsets = lists.value_offsets();
        let mut elements = Vec::new();
        for row in 0..batch.num_rows() {
            let range = match lists.is_valid(row) {
                true => offsets[row]..offsets[row + 1],
                false => 0..0,
            };
            if range.is_empty() && self.outer {
                elements.push((row as u32, None));
            }
            let row_elements = (1..)
                .zip(range)
                .map(|(position, index)| (row as u32, Some((index as u32, position))));
            elements.extend(row_elements);
        }
        for elements in elements.chunks(ROWS_MAX) {
            output.emit(self.rows(&batch, elements)?);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::{DataType, Field, Schema};
    use crate::encoding::json_nested::nested_from_json;
    use crate::expr::list_of;
    use crate::operators::rows_of;

    fn rows(element: DataType, names: &[(&str, DataType)], outer: bool, lists: &[Option<&str>]) -> Vec<String> {
        let list = list_of(element);
        let mut fields = vec![
            Field::new("id", DataType::Int64, true),
            Field::new("list", list.clone(), true),
        ];
        let input = Arc::new(Schema::new(fields.clone()));
        fields.extend(
            names
                .iter()
                .map(|(name, data_type)| Field::new(*name, data_type.clone(), true)),
        );
        fields.push(Field::new("place", DataType::Int64, true));
        let ids = Int64Array::from_iter_values(1..=lists.len() as i64);
        let columns: Vec<ArrayRef> = vec![Arc::new(ids), nested_from_json(lists.iter().copied(), &list)];
        let batch = RecordBatch::try_new(input, columns).unwrap();
        let mut output = Output::default();
        let mut unnest = Unnest::new(1, &[0, 1], outer, true, Arc::new(Schema::new(fields)));
        unnest.batch(0, batch, &mut output).unwrap();
        output.drain().flat_map(|(_, batch)| rows_of(&batch)).collect()
    }

    #[test]
    fn each_element_is_a_row() {
        let lists = [Some("[3, null]"), Some("[]"), None];
        let names = [("x", DataType::Int64)];
        let found = rows(DataType::Int64, &names, false, &lists);
        assert_eq!(found, ["1 [3, NULL] 3 1", "1 [3, NULL] NULL 2"]);
        let found = rows(DataType::Int64, &names, true, &lists);
        assert_eq!(found[2..], ["2 [] NULL NULL", "3 NULL NULL NULL"]);
    }

    #[test]
    fn the_fields_of_rows_are_columns() {
        let fields = [("a", DataType::Int64), ("b", DataType::Utf8)];
        let row = fields
            .iter()
            .map(|(name, data_type)| Field::new(*name, data_type.clone(), true));
        let row = DataType::Struct(row.collect::<Vec<_>>().into());
        let lists = [Some(r#"[{"a": 1, "b": "x"}, null]"#)];
        let found = rows(row, &fields, false, &lists);
        assert!(found[0].ends_with(" 1 x 1"), "{found:?}");
        assert!(found[1].ends_with(" NULL NULL 2"), "{found:?}");
    }
}
