//! The string functions that also accept BYTES, for which they count bytes instead of characters.

use crate::batch::DataType;
use crate::expr::function::{Change, Function};
use crate::expr::types::is_integer;
use crate::expr::{CallError, Expr, Value};

/// Binds a string function. Returns `None` if no argument is BYTES, or if the function has no BYTES variant.
pub(in crate::expr) fn call(name: &str, arguments: &[Expr]) -> Option<Result<Expr, CallError>> {
    let index = arguments.iter().position(|argument| has_bytes(&argument.data_type))?;
    match name {
        "CONCAT" => {
            let empty = || Expr::literal(Value::Bytes(Vec::new()));
            let append = |all, next: &Expr| {
                let next = next.clone().cast(&DataType::Binary)?;
                concatenated(all, Expr::call("COALESCE", vec![next, empty()])?)
            };
            Some(arguments.iter().try_fold(empty(), append))
        }
        // The kernels of these functions would silently omit values that are not UTF-8.
        "CONCAT_WS" | "ARRAY_JOIN" | "ARRAY_TO_STRING" => Some(Err(CallError::at(
            index,
            format!("{name} does not support BYTES; convert it with TO_BASE64 or CAST(... AS VARCHAR)"),
        ))),
        _ => bytes_function(name, arguments).map(Ok),
    }
}

fn has_bytes(data_type: &DataType) -> bool {
    match data_type {
        DataType::List(item) => *item.data_type() == DataType::Binary,
        other => *other == DataType::Binary,
    }
}

/// Rejects casting a PostgreSQL hex string such as `'\x00ff'` to BYTES. The cast would silently keep it as UTF-8 text.
pub(in crate::expr) fn check_cast(value: &Expr, data_type: &DataType) -> Result<(), CallError> {
    match (value.as_literal(), data_type) {
        (Some(Value::Text(text)), DataType::Binary) if text.starts_with("\\x") => Err(CallError::at(
            0,
            "backslash escapes are not supported in strings; write BYTES in hexadecimal, as in X'00ff'",
        )),
        _ => Ok(()),
    }
}

/// Binds a function whose first argument is BYTES, and whose other arguments are integers.
fn bytes_function(name: &str, arguments: &[Expr]) -> Option<Expr> {
    let (bytes, numbers) = arguments.split_first()?;
    let is_number = |number: &Expr| is_integer(&number.data_type) || number.data_type == DataType::Null;
    if bytes.data_type != DataType::Binary || !numbers.iter().all(is_number) {
        return None;
    }
    let (function, data_type) = match (name, numbers.len()) {
        ("LENGTH" | "OCTET_LENGTH", 0) => (Function::Bytes, DataType::Int32),
        ("MD5", 0) => (Function::Change(Change::Md5), DataType::Utf8),
        ("SHA256", 0) => (Function::Change(Change::Sha256), DataType::Utf8),
        ("SUBSTRING" | "SUBSTR", 1 | 2) => (Function::Substring, DataType::Binary),
        _ => return None,
    };
    let numbers = numbers.iter().map(|number| number.clone().cast_to(&DataType::Int64));
    let arguments = std::iter::once(bytes.clone()).chain(numbers).collect();
    Some(function.apply(arguments, data_type))
}

/// `left || right`, where one of them is BYTES. A VARCHAR is converted to its UTF-8.
pub(in crate::expr) fn concatenated(left: Expr, right: Expr) -> Result<Expr, CallError> {
    let both = vec![left.cast(&DataType::Binary)?, right.cast(&DataType::Binary)?];
    Ok(Function::Join.apply(both, DataType::Binary))
}
