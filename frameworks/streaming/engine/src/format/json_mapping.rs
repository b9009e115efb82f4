//! The source option `json_mapping` of Avro and Protobuf, which selects how nested values are converted.

use crate::options::{OptionError, Options, table};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum JsonMapping {
    /// The default from planner version 3 on.
    Standard,
    /// JSON text omits the branch of an Avro union, and has the internal messages of Protobuf's `Struct`. An absent
    /// member of a `oneof` has its declared default. The queries of stored jobs depend on these.
    Legacy,
}

impl JsonMapping {
    pub(super) fn parse(options: &mut Options) -> Result<JsonMapping, OptionError> {
        Ok(match options.string(table::binary::JSON_MAPPING)?.as_str() {
            "standard" => JsonMapping::Standard,
            _ => JsonMapping::Legacy,
        })
    }
}
