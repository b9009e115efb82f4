//! The `files` field: files with inline content or from a secret.

use std::fmt;

use proffer_proto::Rejection;
use proffer_proto::lifecycle::parse_file_mode;
use serde::ser::SerializeMap as _;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::Value;

use crate::fields::{FieldReader, describe_value};
use crate::problems::Problems;
use crate::values::{check_file_path, check_secret_name};

/// The total size limit of a task's inline files.
pub const FILES_BYTES_MAX: usize = 512 * 1024;

/// A read-only file in a task's container.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileSpec {
    /// A path in the sandbox, or an absolute path in the image.
    pub path: String,
    /// The inline content, which may contain placeholders. It is empty if the file comes from a secret.
    pub content: String,
    /// The secret that is the file's content, as `ROLE/NAME`.
    pub secret: Option<String>,
    pub mode: Option<FileMode>,
    /// The reaction to a change. The default is a restart for `content`, and `on_secret_change` for a secret.
    pub on_change: Option<OnChange>,
}

/// The permission bits of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileMode(pub u32);

/// The reaction to a changed file or secret.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OnChange {
    /// Replace the instances, as in an update.
    Restart,
    /// Keep the instances running. Each gets the new content at its next start.
    #[default]
    Ignore,
}

impl OnChange {
    pub const ACCEPTED: &str = "restart or ignore";

    pub fn is_ignore(&self) -> bool {
        *self == Self::Ignore
    }
}

impl FileMode {
    /// Only text is accepted, because the number 640 could be meant as octal or as decimal.
    fn read(value: Value) -> Result<Self, Rejection> {
        let bits = value
            .as_str()
            .and_then(parse_file_mode)
            .filter(|bits| bits & 0o400 != 0);
        let accepted = "octal permissions in quotes that let the owner read, such as \"0640\"";
        bits.map(Self)
            .ok_or_else(|| Rejection::new("", format!("is {}", describe_value(&value)), accepted))
    }
}

impl fmt::Display for FileMode {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:04o}", self.0)
    }
}

impl FileSpec {
    pub fn read(value: Value) -> Result<Self, Problems> {
        let mut fields = FieldReader::new(value)?;
        let instead = "`content` or `secret`. The scheduler cannot read your files: `proffer service run FILE` \
                       replaces `source` by `content`";
        let has_source = fields.reject_unsupported("source", instead);
        let accepted = "either `content`, which is text, or `secret`";
        match (fields.has("content"), fields.has("secret")) {
            (false, false) if !has_source => fields.reject(Rejection::new("content", "is missing", accepted)),
            (true, true) => fields.reject(Rejection::new("secret", "cannot be combined with `content`", accepted)),
            _ => {}
        }
        let file = Self {
            path: fields.required("path", "a path in the sandbox, or an absolute path in the image"),
            content: fields.optional("content", "text").unwrap_or_default(),
            secret: fields.optional("secret", "the name of a secret, ROLE/NAME"),
            mode: fields.nested("mode", FileMode::read),
            on_change: fields.optional("on_change", OnChange::ACCEPTED),
        };
        fields.finish(file)
    }

    pub fn validate(&self, has_image: bool) -> Problems {
        let mut problems = Problems::from(check_file_path("path", &self.path, has_image));
        if let Some(secret) = &self.secret {
            problems.push(check_secret_name("secret", secret));
        }
        problems
    }

    /// Returns a copy without the fields that can change without a restart of the instances.
    pub fn restart_relevant(&self) -> Self {
        let mut file = self.clone();
        if self.secret.is_none() && self.on_change == Some(OnChange::Ignore) {
            file.content.clear();
        } else {
            file.on_change = None;
        }
        file
    }
}

impl Serialize for FileSpec {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("path", &self.path)?;
        match &self.secret {
            Some(secret) => map.serialize_entry("secret", secret)?,
            None => map.serialize_entry("content", &self.content)?,
        }
        if let Some(mode) = self.mode {
            map.serialize_entry("mode", &mode.to_string())?;
        }
        if let Some(on_change) = self.on_change {
            map.serialize_entry("on_change", &on_change)?;
        }
        map.end()
    }
}
