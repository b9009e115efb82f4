//! Connector options whose default depends on the planner version. The connectors' own defaults are the older ones,
//! which stored jobs and programs that open a connector themselves rely on.

use std::collections::BTreeMap;

use crate::capabilities::has_option;
use crate::expr::compat;
use crate::options::{OptionSpec, table};

pub(super) fn add_to_source(options: &mut BTreeMap<String, String>) {
    if has_option(options, "format", "avro") || has_option(options, "format", "protobuf") {
        add(options, table::binary::JSON_MAPPING);
    }
}

pub(super) fn add_to_sink(options: &mut BTreeMap<String, String>) {
    if has_option(options, "connector", "files") && options.contains_key("partition_by") {
        add(options, table::file_sink::PARTITION_LAYOUT);
    }
}

fn add(options: &mut BTreeMap<String, String>, option: &OptionSpec) {
    if compat::CONNECTOR_DEFAULTS.applies()
        && let Some(value) = option.script_default
    {
        options
            .entry(option.name.to_owned())
            .or_insert_with(|| value.to_owned());
    }
}
