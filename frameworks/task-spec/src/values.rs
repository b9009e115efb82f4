//! Validators that many fields share.

use std::collections::BTreeSet;
use std::fmt::Display;

use proffer_proto::{Rejection, secrets};

/// The size limit of a DNS label, which applies to the names of services, jobs and ports.
const LABEL_BYTES_MAX: usize = 63;

const LABEL_ACCEPTED: &str = "1 to 63 of a-z, 0-9 and -, neither beginning nor ending with -";

/// The size limit of a command, an argument or a variable.
pub const TEXT_BYTES_MAX: usize = 128 * 1024;

/// Checks that a name is a DNS label.
pub fn check_label(field: &str, label: &str) -> Result<(), Rejection> {
    let has_valid_characters = label
        .bytes()
        .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
    let has_outer_hyphen = label.starts_with('-') || label.ends_with('-');
    if label.is_empty() || label.len() > LABEL_BYTES_MAX || !has_valid_characters || has_outer_hyphen {
        return Err(Rejection::new(field, format!("is {label:?}"), LABEL_ACCEPTED));
    }
    Ok(())
}

/// Checks the length of a string, and rejects NUL bytes.
pub fn check_text(field: &str, text: &str, bytes_min: usize, bytes_max: usize) -> Result<(), Rejection> {
    if text.contains('\0') {
        return Err(Rejection::new(
            field,
            "contains a NUL byte",
            "a string without NUL bytes",
        ));
    }
    if text.len() < bytes_min || text.len() > bytes_max {
        let problem = format!("has {} bytes", text.len());
        return Err(Rejection::new(
            field,
            problem,
            format!("{bytes_min} to {bytes_max} bytes"),
        ));
    }
    Ok(())
}

pub fn check_secret_name(field: &str, name: &str) -> Result<(), Rejection> {
    check_text(field, name, 0, 1024)?;
    let malformed = || {
        Rejection::new(
            field,
            format!("is {name:?}"),
            "ROLE/NAME, as `proffer secret ls` lists them",
        )
    };
    secrets::role_of(name).map(drop).ok_or_else(malformed)
}

pub fn check_range<T: PartialOrd + Display>(field: &str, value: T, min: T, max: T) -> Result<(), Rejection> {
    if min <= value && value <= max {
        return Ok(());
    }
    Err(Rejection::new(field, format!("is {value}"), format!("{min} to {max}")))
}

pub fn check_count(field: &str, len: usize, max: usize) -> Result<(), Rejection> {
    if len <= max {
        return Ok(());
    }
    Err(Rejection::new(
        field,
        format!("has {len} elements"),
        format!("up to {max}"),
    ))
}

/// Checks a path within the sandbox.
pub fn check_sandbox_path(field: &str, path: &str) -> Result<(), Rejection> {
    check_text(field, path, 1, 4096)?;
    if is_normalized(path) {
        return Ok(());
    }
    let accepted = "a relative path in the sandbox such as `conf/app.conf`, without `.`, `..` or empty segments";
    Err(Rejection::new(field, format!("is {path:?}"), accepted))
}

/// Checks the path of a file: within the sandbox, or absolute in an image.
pub fn check_file_path(field: &str, path: &str, has_image: bool) -> Result<(), Rejection> {
    let Some(relative) = path.strip_prefix('/') else {
        return check_sandbox_path(field, path);
    };
    check_text(field, path, 1, 4096)?;
    let accepted = if !has_image {
        "a relative path in the sandbox such as `conf/app.conf`; an absolute path needs `image`"
    } else if !is_normalized(relative) || matches!(relative.split('/').next(), Some("proc" | "sys" | "dev")) {
        "a path outside /proc, /sys and /dev, without `.`, `..` or empty segments"
    } else {
        return Ok(());
    };
    Err(Rejection::new(field, format!("is {path:?}"), accepted))
}

fn is_normalized(relative: &str) -> bool {
    relative.split('/').all(|part| !matches!(part, "" | "." | ".."))
}

/// Rejects a value that is in `seen`, and adds it otherwise.
pub fn check_unique<'a>(
    seen: &mut BTreeSet<&'a str>,
    field: &str,
    value: &'a str,
    accepted: &str,
) -> Result<(), Rejection> {
    if !seen.insert(value) {
        return Err(Rejection::new(field, format!("repeats {value:?}"), accepted));
    }
    Ok(())
}
