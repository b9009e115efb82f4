//! The placeholder `{{members "FORMAT" "SEPARATOR"}}`, which expands to one formatted entry for each *member* (instance
//! of the service).
//!
//! The format has the fields `{index}`, `{index+N}`, `{host}` and `{port.NAME}`. Both strings have the escapes `\n`,
//! `\r`, `\t`, `\"`, `\\`, `\{` and `\}`. The default separator is a comma.

use super::{Member, offset_of, port, push_value};

/// The maximum combined length of the format and the separator.
const BYTES_MAX: usize = 1024;

/// The expansion of a service's placeholders has a size limit, measured in addresses. For that limit, a member's entry
/// counts as the length of the format and separator divided by this number, rounded up.
const BYTES_PER_ADDRESS: usize = 64;

/// A parsed format and separator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct MemberFormat<'a> {
    fields: Vec<Field<'a>>,
    separator: String,
    /// The length of the arguments in the template.
    bytes: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Field<'a> {
    Text(char),
    Index { offset: u32 },
    Host,
    Port(&'a str),
}

impl<'a> MemberFormat<'a> {
    /// Parses the text after `{{members`. Also returns the text after the closing braces.
    pub(super) fn parse(text: &'a str) -> Result<(Self, &'a str), String> {
        let (format, rest) = quoted(text).ok_or("has `{{members}}` without a format in double quotes")?;
        let (separator, rest) = quoted(rest).unwrap_or((",", rest));
        let bytes = format.len() + separator.len();
        if bytes > BYTES_MAX {
            return Err(format!(
                "has `{{{{members}}}}` whose arguments are too long: {bytes} bytes, more than {BYTES_MAX}"
            ));
        }
        let rest = rest.trim_start().strip_prefix("}}");
        let rest = rest.ok_or("has `{{members` without `}}` after its format and separator")?;
        let separator = fields(separator)?.into_iter().map(|field| match field {
            Field::Text(character) => Ok(character),
            _ => Err("has a field in the separator of `{{members}}`"),
        });
        let parsed = Self {
            fields: fields(format)?,
            separator: separator.collect::<Result<_, _>>()?,
            bytes,
        };
        Ok((parsed, rest))
    }

    /// The names of the ports in the format.
    pub(super) fn ports(&self) -> impl Iterator<Item = &'a str> {
        self.fields.iter().filter_map(|field| match field {
            Field::Port(name) => Some(*name),
            _ => None,
        })
    }

    /// The size of one member's entry, in addresses.
    pub(super) fn weight(&self) -> usize {
        self.bytes.div_ceil(BYTES_PER_ADDRESS).max(1)
    }

    /// Formats the members. A member is omitted if it has no host, or lacks a port that the format names.
    pub(super) fn expand(&self, members: &[Member<'_>]) -> String {
        let entries = members.iter().filter(|(_, host, _)| !host.is_empty());
        let entries: Vec<String> = entries.filter_map(|member| self.entry(member)).collect();
        entries.join(&self.separator)
    }

    fn entry(&self, (index, host, ports): &Member<'_>) -> Option<String> {
        let mut entry = String::new();
        for (position, field) in self.fields.iter().enumerate() {
            match field {
                Field::Text(character) => entry.push(*character),
                Field::Index { offset } => entry.push_str(&(u64::from(*index) + u64::from(*offset)).to_string()),
                Field::Host => push_value(
                    &mut entry,
                    host,
                    self.fields.get(position + 1) == Some(&Field::Text(':')),
                ),
                Field::Port(name) => entry.push_str(&port(ports, name)?.to_string()),
            }
        }
        Some(entry)
    }
}

/// Splits off a leading string in double quotes. Its escapes stay as they are.
fn quoted(text: &str) -> Option<(&str, &str)> {
    let inside = text.trim_start().strip_prefix('"')?;
    let mut characters = inside.char_indices();
    loop {
        match characters.next()? {
            (end, '"') => return Some((&inside[..end], &inside[end + 1..])),
            (_, '\\') => drop(characters.next()),
            _ => {}
        }
    }
}

fn fields(text: &str) -> Result<Vec<Field<'_>>, String> {
    let (mut fields, mut characters) = (Vec::new(), text.chars());
    while let Some(character) = characters.next() {
        fields.push(match character {
            '\\' => Field::Text(unescape(characters.next().unwrap_or('\\'))?),
            '{' => {
                let closed = characters.as_str().split_once('}');
                let (name, rest) = closed.ok_or("has `{` without `}` in `{{members}}`; write `\\{` for a brace")?;
                characters = rest.chars();
                field(name)?
            }
            other => Field::Text(other),
        });
    }
    Ok(fields)
}

fn unescape(character: char) -> Result<char, String> {
    match character {
        'n' => Ok('\n'),
        'r' => Ok('\r'),
        't' => Ok('\t'),
        '"' | '\\' | '{' | '}' => Ok(character),
        other => Err(format!("has the unknown escape `\\{other}` in `{{{{members}}}}`")),
    }
}

fn field(name: &str) -> Result<Field<'_>, String> {
    match (name, name.strip_prefix("port."), offset_of(name, "index")) {
        ("host", ..) => Ok(Field::Host),
        (_, Some(port), _) => Ok(Field::Port(port)),
        (.., Some(offset)) => Ok(Field::Index { offset }),
        _ => Err(format!(
            "has the unknown field `{{{name}}}` in `{{{{members}}}}`; accepted: `{{index}}`, `{{index+N}}`, `{{host}}` \
             and `{{port.NAME}}`"
        )),
    }
}
