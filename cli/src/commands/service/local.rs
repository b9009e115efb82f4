//! Service commands that need no cluster: `check`, `convert` and `schema`.

use std::fmt::Display;
use std::io::Read as _;
use std::path::Path;

use proffer_files::atomic::write_private;
use proffer_services::ServiceSpec;
use proffer_services::spec::{SCHEMA, marathon};

use crate::exit::Failure;
use crate::output::{self, Format};

/// Reads a specification from a file.
pub(super) fn spec(file: &Path) -> Result<ServiceSpec, Failure> {
    ServiceSpec::from_yaml(&read(file)?).map_err(|rejection| rejected(file, &rejection))
}

/// Converts the Marathon applications in a file to specifications, and lists unsupported settings. Prints the result,
/// or writes one file for each application into a directory.
pub(super) fn convert(file: &Path, into: Option<&Path>, format: Format) -> Result<(), Failure> {
    let converted = marathon::read(&read(file)?).map_err(|rejection| rejected(file, &rejection))?;
    let unsupported = converted
        .applications
        .iter()
        .flat_map(|application| &application.unsupported);
    for setting in converted.unsupported.iter().chain(unsupported) {
        eprintln!("left out: {}", output::printable(&setting.to_string()));
    }
    let invalid = converted
        .applications
        .iter()
        .filter(|application| !application.invalid.is_empty());
    let invalid: Vec<_> = invalid
        .inspect(|application| {
            application
                .invalid
                .iter()
                .for_each(|invalid| eprintln!("invalid: {invalid}"))
        })
        .collect();
    let drafts: Vec<_> = converted
        .applications
        .iter()
        .map(marathon::Application::draft)
        .collect();
    match (into, drafts.as_slice()) {
        (Some(directory), _) => {
            for draft in drafts.iter().filter(|draft| !draft.id.is_empty()) {
                let path = directory.join(&draft.id).with_extension("json");
                write_private(&path, output::encode(Format::Json, draft)?)
                    .map_err(|error| Failure::failed(format!("{}: {error}", path.display())))?;
                print(&format!("{}\n", path.display()))?;
            }
        }
        (None, [application]) => output::document(format, application)?,
        (None, drafts) => output::document(format, &drafts)?,
    }
    if invalid.is_empty() {
        return Ok(());
    }
    let ids: Vec<_> = invalid.iter().map(|application| application.id.as_str()).collect();
    let text = format!("{} has errors that must be corrected first", ids.join(", "));
    Err(rejected(file, &text))
}

/// Prints the JSON schema of specifications.
pub(super) fn schema(format: Format) -> Result<(), Failure> {
    let schema: serde_yaml_ng::Value = serde_json::from_str(SCHEMA).map_err(anyhow::Error::from)?;
    match format {
        Format::Table | Format::Json => print(SCHEMA),
        _ => Ok(output::document(format, &schema)?),
    }
}

/// Prints a text unchanged.
pub(super) fn print(text: &str) -> Result<(), Failure> {
    Ok(output::text(text)?)
}

fn read(file: &Path) -> Result<String, Failure> {
    let mut bytes = Vec::new();
    let read = if file == Path::new("-") {
        std::io::stdin().read_to_end(&mut bytes).map(drop)
    } else {
        std::fs::read(file).map(|content| bytes = content)
    };
    read.map_err(|error| Failure::not_found(format!("{}: {error}", file.display())))?;
    text(&bytes).ok_or_else(|| rejected(file, &"the file is not UTF-8 text; expected a service in YAML or JSON"))
}

/// Decodes UTF-8, or UTF-16 with a byte order mark, which PowerShell writes.
fn text(bytes: &[u8]) -> Option<String> {
    let unit: fn([u8; 2]) -> u16 = match bytes {
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        _ => return std::str::from_utf8(bytes).ok().map(str::to_owned),
    };
    let (pairs, rest) = bytes.as_chunks();
    let units: Vec<u16> = pairs.iter().map(|pair| unit(*pair)).collect();
    String::from_utf16(&units).ok().filter(|_| rest.is_empty())
}

fn rejected(file: &Path, reason: &dyn Display) -> Failure {
    Failure::rejected(format!("{}: {reason}", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_read_as_windows_writes_them() {
        let text_of = |units: &[u16], bytes: fn(u16) -> [u8; 2]| {
            let written: Vec<u8> = units.iter().flat_map(|unit| bytes(*unit)).collect();
            text(&written)
        };
        let units: Vec<u16> = "\u{feff}{id: ü🚀}".encode_utf16().collect();
        for bytes in [u16::to_le_bytes, u16::to_be_bytes] {
            assert_eq!(text_of(&units, bytes).as_deref(), Some("\u{feff}{id: ü🚀}"));
        }
        assert_eq!(text("id: ü".as_bytes()).as_deref(), Some("id: ü"));
        assert_eq!(text(&[0xff, 0xfe, 1]), None);
        assert_eq!(text(&[b'a', 0xfc]), None);
    }
}
