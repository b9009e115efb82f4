//! Connector options whose default depends on the planner version. The connectors' own defaults are the older ones,
//! which stored jobs and programs that open a connector themselves rely on.

use std::collections::BTreeMap;

use crate::capabilities::has_option;
use crate::expr::compat;

pub(super) fn add_to_source(options: &mut BTreeMap<String, String>) {
    if has_option(options, "format", "avro") || has_option(options, "format", "protobuf") {
        add(options, "json_mapping", "standard");
    }
}

pub(super) fn add_to_sink(options: &mut BTreeMap<String, String>) {
    if has_option(options, "connector", "files") && options.contains_key("partition_by") {
        add(options, "partition_layout", "hive");
    }
}

fn add(options: &mut BTreeMap<String, String>, key: &str, value: &str) {
    if compat::CONNECTOR_DEFAULTS.applies() {
        options.entry(key.to_owned()).or_insert_with(|| value.to_owned());
    }
}
