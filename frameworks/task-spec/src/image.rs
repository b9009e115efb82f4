//! Validation of the `image` field.

use proffer_proto::Rejection;

use crate::problems::Problems;
use crate::values;

/// The size limit of an image reference, including tag and digest.
const NAME_BYTES_MAX: usize = 512;

/// Validates the syntax of an image reference.
pub fn validate(image: Option<&String>) -> Problems {
    let Some(image) = image else {
        return Problems::default();
    };
    let mut problems = Problems::from(values::check_text("image", image, 1, NAME_BYTES_MAX));
    if !is_name(image) {
        let accepted = "a name in lower case, such as `nginx:1.27` or `registry.example:5000/team/app`";
        let shown: String = image.chars().take(200).collect();
        problems.push(Rejection::new("image", format!("is {shown:?}"), accepted));
    }
    problems
}

/// Returns true for a valid image reference, by the same rules as the JSON schema of specifications. Tags, digests and
/// hosts may contain upper-case letters.
fn is_name(image: &str) -> bool {
    let is_part =
        |part: &str| !part.is_empty() && !part.contains(|letter: char| letter == '@' || letter.is_whitespace());
    let (name, digest) = match image.split_once('@') {
        Some((name, digest)) => (name, Some(digest)),
        None => (image, None),
    };
    let (repository, last) = name
        .rsplit_once('/')
        .map_or((None, name), |(repository, last)| (Some(repository), last));
    let path = last.split(':').next().unwrap_or_default();
    repository.is_none_or(|repository| repository.split('/').all(is_part))
        && is_part(last)
        && !path.is_empty()
        && !path.bytes().any(|byte| byte.is_ascii_uppercase())
        && digest.is_none_or(|digest| is_part(digest) && !digest.contains('/'))
}
