//! The secrets of a step, and its field `inline_secrets`.
//!
//! Before 0.1.4, a placeholder inside a longer text was only text. It stays so in stored jobs, which lack the field. A new
//! job that needs the field gets it, so that an older scheduler rejects the job instead of passing on the placeholder.

use proffer_task_spec::files::FileSpec;
use proffer_task_spec::problems::Problems;
use proffer_task_spec::secret_text::{SecretText, whole};
use serde_json::{Map, Value};

use super::file::SCRIPT_PATH;
use super::overrides::steps_mut;
use super::task::TaskSpec;

/// Sets `inline_secrets` in each step that needs it, unless the step or the job has the field.
pub fn mark_inline_secrets(job: &mut Map<String, Value>) {
    if job.contains_key("inline_secrets") {
        return;
    }
    let has_inline_default = has_inline_secrets(job);
    for step in steps_mut(job) {
        if has_inline_default || has_inline_secrets(step) {
            step.entry("inline_secrets").or_insert(Value::Bool(true));
        }
    }
}

fn has_inline_secrets(step: &Map<String, Value>) -> bool {
    let variables = step.get("env").and_then(Value::as_object).into_iter().flatten();
    let variables = variables.filter_map(|(_, value)| value.as_str().filter(|value| whole(value).is_none()));
    let files = step.get("files").and_then(Value::as_array).into_iter().flatten();
    let files = files.filter_map(|file| file["content"].as_str().filter(|_| file["path"] != SCRIPT_PATH));
    variables
        .chain(files)
        .any(|text| !matches!(SecretText::parse("", text), Ok(None)))
}

impl TaskSpec {
    /// The names of all secrets that the task needs.
    pub(super) fn secrets(&self) -> impl Iterator<Item = &str> {
        let variables = self.env.values().filter_map(|value| whole(value));
        let files = self.files.iter().filter_map(|file| file.secret.as_deref());
        let inline = self.inline_texts().filter_map(|(_, text)| self.secret_text(text));
        variables
            .chain(files)
            .chain(inline.flat_map(SecretText::into_names))
            .chain(self.container.image_pull_secret.as_deref())
    }

    /// Parses the value of a variable; `None` if no secret is inserted into it.
    pub(crate) fn secret_text<'a>(&self, text: &'a str) -> Option<SecretText<'a>> {
        if self.inline_secrets != Some(true) {
            return None;
        }
        SecretText::parse("", text).ok()?
    }

    /// Like [`Self::secret_text`], for a file. A submitted script is a command, and gets no secrets.
    pub(crate) fn secret_content<'a>(&self, file: &'a FileSpec) -> Option<SecretText<'a>> {
        self.secret_text(&file.content).filter(|_| file.path != SCRIPT_PATH)
    }

    pub(super) fn validate_secrets(&self) -> Problems {
        let mut texts = self.inline_texts().filter(|_| self.inline_secrets == Some(true));
        texts
            .try_for_each(|(field, text)| SecretText::parse(field, text).map(drop))
            .into()
    }

    fn inline_texts(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let variables = self.env.values().filter(|value| whole(value).is_none());
        let files = self.files.iter().filter(|file| file.path != SCRIPT_PATH);
        variables
            .map(|value| ("env", value.as_str()))
            .chain(files.map(|file| ("files", file.content.as_str())))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::spec::JobSpec;

    #[test]
    fn secrets_are_inserted_only_in_new_jobs_and_never_in_scripts() {
        let mut job = json!({
            "name": "a", "image": "app", "image_pull_secret": "a/login", "env": {"URL": "x:{{secret.a/url | url}}"},
            "files": [{"path": "f", "content": "{{secret.a/file}}"}, {"path": "job-script", "content": "{{secret.x}}"}],
        });
        let names = |spec: JobSpec| Vec::from_iter(spec.secrets()).join(" ");
        assert_eq!(names(JobSpec::from_value(job.clone()).unwrap()), "a/url a/file a/login");
        assert_eq!(names(serde_json::from_value(job.clone()).unwrap()), "a/login");
        job["inline_secrets"] = false.into();
        assert_eq!(names(JobSpec::from_value(job).unwrap()), "a/login");

        let stored = include_str!("../../fixtures/container-options-spec.json");
        assert_eq!(names(serde_json::from_str(stored).unwrap()), "a/db a/login");
    }
}
