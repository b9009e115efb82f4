//! The connector registry: maps the options of a `WITH` clause to a source or sink. Options are validated at planning
//! time, and connectors are opened on the workers.
//!
//! The parameter `columns` selects the declared columns that a source must produce. A schema may be passed instead, and
//! selects all its columns.

use std::collections::BTreeMap;

#[cfg(feature = "kafka")]
use super::kafka;
use super::lookup::{LookupColumns, LookupConfig};
use super::operation_column::{self, WithOperation};
#[cfg(feature = "postgres")]
use super::postgres;
use super::print::PrintConfig;
use super::print_table::TableConfig;
use super::{
    Blackhole, ConnectError, OptionError, Options, Sink, SinkContext, Source, SourceContext, files, generator, http,
    socket,
};
use crate::batch::SchemaRef;
use crate::capabilities::{Connectors, TABLE_FORMAT};
use crate::format::Columns;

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
    SourceConfig::parse(&columns.into(), options).map(drop)
}

/// Validates the options of a sink, without I/O.
pub fn check_sink(schema: &SchemaRef, options: &BTreeMap<String, String>) -> Result<(), OptionError> {
    SinkConfig::parse(schema, options).map(drop)
}

/// Opens a source on a worker.
pub fn open_source(
    columns: impl Into<Columns>,
    options: &BTreeMap<String, String>,
    context: &SourceContext,
) -> Result<Box<dyn Source>, ConnectError> {
    let config = SourceConfig::parse(&columns.into(), options).map_err(invalid_options)?;
    config.open(context)
}

/// Opens a sink on a worker.
pub fn open_sink(
    schema: &SchemaRef,
    options: &BTreeMap<String, String>,
    context: &SinkContext,
) -> Result<Box<dyn Sink>, ConnectError> {
    let config = SinkConfig::parse(schema, options).map_err(invalid_options)?;
    config.open(context)
}

fn invalid_options(error: OptionError) -> ConnectError {
    ConnectError::permanent("invalid connector options", error)
}

enum SourceConfig {
    Files(files::SourceConfig),
    Generator(generator::Config),
    Http(http::SourceConfig),
    #[cfg(feature = "kafka")]
    Kafka(Box<kafka::SourceConfig>),
    #[cfg(feature = "postgres")]
    Postgres(Box<postgres::SourceConfig>),
    Socket(socket::SourceConfig),
}

impl SourceConfig {
    fn parse(columns: &Columns, options: &BTreeMap<String, String>) -> Result<SourceConfig, OptionError> {
        let mut options = Options::new(options.clone());
        let config = match connector(&mut options, SOURCES)?.as_str() {
            "files" => SourceConfig::Files(files::SourceConfig::parse(columns, &mut options)?),
            "generator" => SourceConfig::Generator(generator::Config::parse(columns.wanted(), &mut options)?),
            "http" => SourceConfig::Http(http::SourceConfig::parse(columns, &mut options)?),
            #[cfg(feature = "kafka")]
            "kafka" => SourceConfig::Kafka(Box::new(kafka::SourceConfig::parse(columns, &mut options)?)),
            #[cfg(feature = "postgres")]
            "postgres" => SourceConfig::Postgres(Box::new(postgres::SourceConfig::parse(columns, &mut options)?)),
            "socket" => SourceConfig::Socket(socket::SourceConfig::parse(columns, &mut options)?),
            _ => return Err(unknown_connector(SOURCES)),
        };
        options.finish()?;
        Ok(config)
    }

    fn open(self, context: &SourceContext) -> Result<Box<dyn Source>, ConnectError> {
        match self {
            SourceConfig::Files(config) => config.open_source(context),
            SourceConfig::Generator(config) => Ok(Box::new(config.open(context))),
            SourceConfig::Http(config) => Ok(Box::new(config.open(context))),
            #[cfg(feature = "kafka")]
            SourceConfig::Kafka(config) => Ok(Box::new(config.open(context)?)),
            #[cfg(feature = "postgres")]
            SourceConfig::Postgres(config) => config.open(context),
            SourceConfig::Socket(config) => Ok(Box::new(config.open(context))),
        }
    }
}

enum SinkConfig {
    Blackhole,
    Files(files::SinkConfig),
    Http(http::SinkConfig),
    #[cfg(feature = "kafka")]
    Kafka(Box<kafka::SinkConfig>),
    #[cfg(feature = "postgres")]
    Postgres(Box<postgres::SinkConfig>),
    Print(PrintConfig),
    Socket(socket::SinkConfig),
    /// A sink with an operation column, and its schema.
    WithOperation(Box<SinkConfig>, SchemaRef),
    Table(TableConfig),
}

impl SinkConfig {
    fn parse(schema: &SchemaRef, options: &BTreeMap<String, String>) -> Result<SinkConfig, OptionError> {
        let mut options = Options::new(options.clone());
        let connector = connector(&mut options, SINKS)?;
        let with_operation = match connector.as_str() {
            "blackhole" | "print" => None,
            _ => operation_column::parse(schema, &mut options)?,
        };
        let schema = with_operation.as_ref().unwrap_or(schema);
        let config = match connector.as_str() {
            "blackhole" => SinkConfig::Blackhole,
            "files" => SinkConfig::Files(files::SinkConfig::parse(schema, &mut options)?),
            "http" => SinkConfig::Http(http::SinkConfig::parse(schema, &mut options)?),
            #[cfg(feature = "kafka")]
            "kafka" => SinkConfig::Kafka(Box::new(kafka::SinkConfig::parse(schema, &mut options)?)),
            #[cfg(feature = "postgres")]
            "postgres" => {
                let config = postgres::SinkConfig::parse(schema, with_operation.is_some(), &mut options)?;
                SinkConfig::Postgres(Box::new(config))
            }
            "print" if options.take_if("format", TABLE_FORMAT) => {
                SinkConfig::Table(TableConfig::parse(schema, &mut options)?)
            }
            "print" => SinkConfig::Print(PrintConfig::parse(schema, &mut options)?),
            "socket" => SinkConfig::Socket(socket::SinkConfig::parse(schema, &mut options)?),
            _ => return Err(unknown_connector(SINKS)),
        };
        options.finish()?;
        Ok(match with_operation {
            Some(schema) => SinkConfig::WithOperation(Box::new(config), schema),
            None => config,
        })
    }

    fn open(self, context: &SinkContext) -> Result<Box<dyn Sink>, ConnectError> {
        match self {
            SinkConfig::Blackhole => Ok(Box::new(Blackhole::default())),
            SinkConfig::Files(config) => config.open_sink(context),
            SinkConfig::Http(config) => Ok(Box::new(config.open(context)?)),
            #[cfg(feature = "kafka")]
            SinkConfig::Kafka(config) => Ok(Box::new(config.open(context)?)),
            #[cfg(feature = "postgres")]
            SinkConfig::Postgres(config) => Ok(Box::new(config.open(context)?)),
            SinkConfig::Print(config) => Ok(Box::new(config.open())),
            SinkConfig::Socket(config) => Ok(Box::new(config.open()?)),
            SinkConfig::WithOperation(config, schema) => {
                Ok(Box::new(WithOperation::new(config.open(context)?, schema)))
            }
            SinkConfig::Table(config) => Ok(Box::new(config.open())),
        }
    }
}

fn connector(options: &mut Options, valid_names: &str) -> Result<String, OptionError> {
    let name = options
        .text("connector")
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
