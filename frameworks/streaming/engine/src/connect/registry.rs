//! The connector registry: maps the options of a `WITH` clause to a source or sink. Options are validated at planning
//! time, and connectors are opened on the workers.
//!
//! The parameter `columns` selects the declared columns that a source must produce. Passing a plain schema as `columns`
//! selects all columns of that schema.

use std::collections::BTreeMap;

#[cfg(feature = "kafka")]
use super::kafka;
use super::lookup::{LookupColumns, LookupConfig};
use super::operation_column::{self, WithOperation};
#[cfg(feature = "postgres")]
use super::postgres;
use super::print::Print;
use super::print_table::TablePrinter;
use super::{
    Blackhole, ConnectError, OptionError, Options, Sink, SinkContext, SinkFactory, Source, SourceContext,
    SourceFactory, files, generator, http, socket,
};
use crate::batch::SchemaRef;
use crate::capabilities::{Connectors, TABLE_FORMAT};
use crate::format::Columns;
use crate::options::table;

const SOURCES: &str = "files, generator, http, kafka, postgres, socket";
const SINKS: &str = "blackhole, files, http, kafka, postgres, print, socket";

#[derive(Debug)]
pub(crate) struct BuiltinConnectors;

impl Connectors for BuiltinConnectors {
    fn check_source(&self, schema: &SchemaRef, options: &BTreeMap<String, String>) -> Result<(), OptionError> {
        check_source(schema, options)
    }

    fn check_sink(&self, schema: &SchemaRef, options: &BTreeMap<String, String>) -> Result<(), OptionError> {
        check_sink(schema, options)
    }

    fn check_lookup(
        &self,
        schema: &SchemaRef,
        key: &[usize],
        options: &BTreeMap<String, String>,
    ) -> Result<(), OptionError> {
        let all: Vec<usize> = (0..schema.fields().len()).collect();
        LookupConfig::parse(LookupColumns::new(schema, key, &all), options).map(drop)
    }
}

/// Validates the options of a source, without I/O.
pub fn check_source(columns: impl Into<Columns>, options: &BTreeMap<String, String>) -> Result<(), OptionError> {
    parse_source(&columns.into(), options).map(drop)
}

/// Validates the options of a sink, without I/O.
pub fn check_sink(schema: &SchemaRef, options: &BTreeMap<String, String>) -> Result<(), OptionError> {
    parse_sink(schema, options).map(drop)
}

/// Opens a source on a worker.
pub fn open_source(
    columns: impl Into<Columns>,
    options: &BTreeMap<String, String>,
    context: &SourceContext,
) -> Result<Box<dyn Source>, ConnectError> {
    let factory = parse_source(&columns.into(), options).map_err(invalid_options)?;
    factory.open(context)
}

/// Opens a sink on a worker.
pub fn open_sink(
    schema: &SchemaRef,
    options: &BTreeMap<String, String>,
    context: &SinkContext,
) -> Result<Box<dyn Sink>, ConnectError> {
    let (factory, with_operation) = parse_sink(schema, options).map_err(invalid_options)?;
    let sink = factory.open(context)?;
    Ok(match with_operation {
        Some(schema) => Box::new(WithOperation { sink, schema }),
        None => sink,
    })
}

/// Returns a message if the source works, but has no input.
pub(crate) fn probe_source(
    columns: &Columns,
    options: &BTreeMap<String, String>,
) -> Result<Option<String>, ConnectError> {
    parse_source(columns, options).map_err(invalid_options)?.probe()
}

pub(crate) fn probe_sink(schema: &SchemaRef, options: &BTreeMap<String, String>) -> Result<(), ConnectError> {
    parse_sink(schema, options).map_err(invalid_options)?.0.probe()
}

pub(crate) fn invalid_options(error: OptionError) -> ConnectError {
    ConnectError::permanent("invalid connector options", error)
}

fn parse_source(columns: &Columns, options: &BTreeMap<String, String>) -> Result<Box<dyn SourceFactory>, OptionError> {
    let mut options = Options::new(options.clone());
    let factory: Box<dyn SourceFactory> = match connector(&mut options, SOURCES)?.as_str() {
        "files" => files::parse_source(columns, &mut options)?,
        "generator" => Box::new(generator::Config::parse(columns.wanted(), &mut options)?),
        "http" => Box::new(http::SourceConfig::parse(columns, &mut options)?),
        #[cfg(feature = "kafka")]
        "kafka" => Box::new(kafka::SourceConfig::parse(columns, &mut options)?),
        #[cfg(feature = "postgres")]
        "postgres" => Box::new(postgres::SourceConfig::parse(columns, &mut options)?),
        "socket" => Box::new(socket::SourceConfig::parse(columns, &mut options)?),
        _ => return Err(unknown_connector(SOURCES)),
    };
    options.finish()?;
    Ok(factory)
}

/// Also returns the schema with the operation column, if the options ask for one.
fn parse_sink(
    schema: &SchemaRef,
    options: &BTreeMap<String, String>,
) -> Result<(Box<dyn SinkFactory>, Option<SchemaRef>), OptionError> {
    let mut options = Options::new(options.clone());
    let connector = connector(&mut options, SINKS)?;
    let with_operation = match connector.as_str() {
        "blackhole" | "print" => None,
        _ => operation_column::parse(schema, &mut options)?,
    };
    let schema = with_operation.as_ref().unwrap_or(schema);
    let factory: Box<dyn SinkFactory> = match connector.as_str() {
        "blackhole" => Box::new(Blackhole::default()),
        "files" => files::parse_sink(schema, &mut options)?,
        "http" => Box::new(http::SinkConfig::parse(schema, &mut options)?),
        #[cfg(feature = "kafka")]
        "kafka" => Box::new(kafka::SinkConfig::parse(schema, &mut options)?),
        #[cfg(feature = "postgres")]
        "postgres" => Box::new(postgres::SinkConfig::parse(
            schema,
            with_operation.is_some(),
            &mut options,
        )?),
        "print" if options.take_if("format", TABLE_FORMAT) => Box::new(TablePrinter::parse(schema, &mut options)?),
        "print" => Box::new(Print::parse(schema, &mut options)?),
        "socket" => Box::new(socket::SinkConfig::parse(schema, &mut options)?),
        _ => return Err(unknown_connector(SINKS)),
    };
    options.finish()?;
    Ok((factory, with_operation))
}

fn connector(options: &mut Options, valid_names: &str) -> Result<String, OptionError> {
    let name = options
        .text(table::all::CONNECTOR.name)
        .ok_or_else(|| unknown_connector(valid_names))?;
    let features = [
        ("kafka", cfg!(feature = "kafka")),
        ("postgres", cfg!(feature = "postgres")),
    ];
    if features.contains(&(&name, false)) {
        let expected = format!("another connector, because this program was built without the feature `{name}`");
        return Err(OptionError::new("connector", expected));
    }
    Ok(name)
}

fn unknown_connector(valid_names: &str) -> OptionError {
    OptionError::new("connector", format!("one of {valid_names}"))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::batch::{DataType, Field, Schema};

    fn schema() -> SchemaRef {
        Arc::new(Schema::new(vec![Field::new("auction", DataType::Int64, false)]))
    }

    fn options(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        let owned = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
        pairs.iter().map(owned).collect()
    }

    #[test]
    fn an_unknown_connector_is_rejected_with_the_valid_ones() {
        for pairs in [&[("connector", "carrier pigeon")][..], &[]] {
            let error = check_source(&schema(), &options(pairs)).unwrap_err();
            assert_eq!(error, unknown_connector(SOURCES));
            let error = check_sink(&schema(), &options(pairs)).unwrap_err();
            assert_eq!(error, unknown_connector(SINKS));
        }
    }

    #[test]
    fn an_unknown_option_is_rejected_with_the_valid_ones() {
        let error = check_sink(&schema(), &options(&[("connector", "blackhole"), ("colour", "grey")])).unwrap_err();
        assert_eq!(
            (error.key.as_str(), error.expected.as_str()),
            ("colour", "one of connector")
        );
    }

    #[test]
    fn invalid_options_fail_at_open() {
        let context = SourceContext {
            index: 0,
            peers: 1,
            waker: crate::connect::Waker::none(),
        };
        let error = open_source(&schema(), &options(&[]), &context).unwrap_err();
        assert!(matches!(error, ConnectError::Lost { .. }));
    }
}
