//! Custom date and time patterns for columns, set by the option `pattern.COLUMN`.

use crate::batch::{DataType, EVENT_TIME, SchemaRef, TIME, TIMESTAMP_MICROS};
use crate::calendar::TimePattern;
use crate::options::{OptionError, Options, table};

const PREFIX: &str = table::formats::PATTERN.name;

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Patterns(Vec<(String, TimePattern)>);

impl Patterns {
    pub(crate) fn parse(options: &mut Options) -> Result<Patterns, OptionError> {
        let pattern = |(name, text): (String, String)| {
            let pattern = TimePattern::new(&text).and_then(|pattern| pattern.check_reading().map(|()| pattern));
            let pattern = pattern.map_err(|message| OptionError::new(format!("{PREFIX}{name}"), message))?;
            Ok((name, pattern))
        };
        let all = options.prefixed(PREFIX).into_iter().map(pattern);
        all.collect::<Result<_, _>>().map(Patterns)
    }

    /// Checks that each pattern names a TIMESTAMP, DATE or TIME column.
    pub(crate) fn check(&self, schema: &SchemaRef) -> Result<(), OptionError> {
        for (name, _) in &self.0 {
            let field = schema.fields().iter().find(|field| field.name() == name);
            if !field
                .is_some_and(|field| [EVENT_TIME, TIMESTAMP_MICROS, DataType::Date32, TIME].contains(field.data_type()))
            {
                let expected = "pattern.COLUMN, where COLUMN is a TIMESTAMP, DATE or TIME column";
                return Err(OptionError::new(format!("{PREFIX}{name}"), expected));
            }
        }
        Ok(())
    }

    pub(crate) fn get(&self, name: &str) -> Option<&TimePattern> {
        self.0
            .iter()
            .find(|(column, _)| column == name)
            .map(|(_, pattern)| pattern)
    }

    /// The pattern of each column of a schema, in order.
    pub(crate) fn by_column(&self, schema: &SchemaRef) -> Vec<Option<TimePattern>> {
        let fields = schema.fields().iter();
        fields.map(|field| self.get(field.name()).cloned()).collect()
    }
}
