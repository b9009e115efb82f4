//! The types and options of CREATE MODEL.

use std::path::PathBuf;
use std::sync::Arc;

use super::session::Model;
use crate::batch::{DataType, Field};
use crate::expr::{ScalarFunction, is_number, list_of};
use crate::options::{OptionError, Options};

const CHECKSUM: &str = "'sha256:' and 64 hexadecimal digits";

/// A validated CREATE MODEL.
#[derive(Debug)]
pub(super) struct Declaration {
    pub(super) features: Vec<Field>,
    pub(super) returns: DataType,
    pub(super) path: PathBuf,
    /// The SHA-256 digest of the file, in lower-case hexadecimal digits.
    pub(super) checksum: Option<String>,
    /// The name of the model's output.
    pub(super) output: Option<String>,
    /// If the model returns one value per class for each row: the index of the value to return, from 0.
    pub(super) class_index: Option<usize>,
}

/// Returns the function that PREDICT calls. Does no I/O.
pub(crate) fn declare(
    name: String,
    features: Vec<Field>,
    returns: DataType,
    mut options: Options,
) -> Result<ScalarFunction, OptionError> {
    check_types(&features, &returns)?;
    let model_options = Some(format!("{options:?}"));
    let declaration = Declaration {
        path: options.required("path", "the path of an ONNX file")?.into(),
        checksum: options.text("checksum").map(|text| digest(&text)).transpose()?,
        output: options.text("output"),
        class_index: options.parsed("class_index", "the position of a class, from 0")?,
        features,
        returns,
    };
    options.finish()?;
    if declaration.class_index.is_some() && declaration.returns != DataType::Float64 {
        return Err(OptionError::new("class_index", "RETURNS DOUBLE"));
    }
    let parameters = declaration.features.iter().map(|field| field.data_type().clone());
    Ok(ScalarFunction {
        name,
        parameters: parameters.collect(),
        returns: declaration.returns.clone(),
        // A new version of the model gives other results, and the last bits of a result can depend on the size of its
        // batch.
        is_deterministic: false,
        model_options,
        implementation: Arc::new(Model::new(declaration)),
    })
}

fn check_types(features: &[Field], returns: &DataType) -> Result<(), OptionError> {
    if features.is_empty() {
        return Err(OptionError::new("CREATE MODEL", "at least one feature"));
    }
    for feature in features {
        if !is_number(feature.data_type()) && !matches!(feature.data_type(), DataType::Boolean | DataType::Utf8) {
            let expected = "a feature of type DOUBLE, DECIMAL, INT, BIGINT, BOOLEAN or VARCHAR";
            return Err(OptionError::new(feature.name(), expected));
        }
    }
    let supported = [
        DataType::Float64,
        DataType::Int64,
        DataType::Utf8,
        list_of(DataType::Float64),
    ];
    match supported.contains(returns) {
        true => Ok(()),
        false => Err(OptionError::new("RETURNS", "DOUBLE, BIGINT, VARCHAR or ARRAY<DOUBLE>")),
    }
}

fn digest(checksum: &str) -> Result<String, OptionError> {
    let digits = checksum.strip_prefix("sha256:");
    let digits = digits.filter(|digits| digits.len() == 64 && digits.bytes().all(|digit| digit.is_ascii_hexdigit()));
    digits
        .map(str::to_ascii_lowercase)
        .ok_or_else(|| OptionError::new("checksum", CHECKSUM))
}
