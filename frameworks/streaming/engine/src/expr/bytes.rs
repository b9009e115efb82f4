//! The functions of VARCHAR that also take BYTES. They count bytes, not characters.

use super::function::{Change, Function};
use super::types::is_whole;
use super::{CallError, Expr};
use crate::batch::DataType;

/// A function whose first argument is BYTES. None if it is not, or if the function has no form for BYTES.
pub(super) fn call(name: &str, arguments: &[Expr]) -> Option<Expr> {
    let (bytes, numbers) = arguments.split_first()?;
    let is_number = |number: &Expr| is_whole(&number.data_type) || number.data_type == DataType::Null;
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
    Some(Expr::typed(function, arguments, data_type, true))
}

/// `left || right`, where one of them is BYTES. A VARCHAR stands for its UTF-8.
pub(super) fn concatenated(left: Expr, right: Expr) -> Result<Expr, CallError> {
    let both = vec![left.cast(&DataType::Binary)?, right.cast(&DataType::Binary)?];
    Ok(Expr::typed(Function::Join, both, DataType::Binary, true))
}
