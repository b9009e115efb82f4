//! Times that are written as people write them: a pattern for a column, by the option `pattern.COLUMN`.

use crate::batch::{DataType, EVENT_TIME, SchemaRef, TIME};
use crate::calendar::TimePattern;
use crate::options::{OptionError, Options};

const PREFIX: &str = "pattern.";

/// The patterns of columns, by their names.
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

    /// Checks that each is for a TIMESTAMP, a DATE or a TIME.
    pub(crate) fn check(&self, schema: &SchemaRef) -> Result<(), OptionError> {
        for (name, _) in &self.0 {
            let field = schema.fields().iter().find(|field| field.name() == name);
            if !field.is_some_and(|field| [EVENT_TIME, DataType::Date32, TIME].contains(field.data_type())) {
                let expected = "the name of a column that is a TIMESTAMP, a DATE or a TIME, behind the point";
                return Err(OptionError::new(format!("{PREFIX}{name}"), expected));
            }
        }
        Ok(())
    }

    pub(crate) fn of(&self, name: &str) -> Option<&TimePattern> {
        self.0
            .iter()
            .find(|(known, _)| known == name)
            .map(|(_, pattern)| pattern)
    }

    /// Those of the columns of a schema, in their order.
    pub(crate) fn by_column(&self, schema: &SchemaRef) -> Vec<Option<TimePattern>> {
        let fields = schema.fields().iter();
        fields.map(|field| self.of(field.name()).cloned()).collect()
    }
}
