//! The transport of a changed object's name and role from a scheduler to the master's audit log.
//!
//! The message ANSWER is released and cannot get a field. So the object is a parameter of the response's media type,
//! which the master removes. An older master passes it on, and clients ignore unknown parameters.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use prost::Message as _;

use super::security::AuditObject;

const PARAMETER: &str = "; proffer-object=";
/// The media type of a response that has none.
const UNTYPED: &str = "application/x-proffer-untyped";

/// Returns the media type with the object.
pub fn attach(content_type: Option<&str>, object: &AuditObject) -> String {
    let encoded = URL_SAFE_NO_PAD.encode(object.encode_to_vec());
    format!("{}{PARAMETER}{encoded}", content_type.unwrap_or(UNTYPED))
}

/// Removes the object from a media type, and returns it.
pub fn detach(content_type: &mut Option<String>) -> Option<AuditObject> {
    let (original, encoded) = content_type.as_deref()?.rsplit_once(PARAMETER)?;
    let object = AuditObject::decode(&URL_SAFE_NO_PAD.decode(encoded).ok()?[..]).ok()?;
    *content_type = (original != UNTYPED).then(|| original.to_owned());
    Some(object)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detaching_restores_the_media_type() {
        let object = AuditObject {
            name: "a; b=\"c\"".to_owned(),
            role: "web/staging".to_owned(),
        };
        for original in [None, Some("text/plain; charset=utf-8")] {
            let mut content_type = Some(attach(original, &object));
            assert_eq!(detach(&mut content_type), Some(object.clone()));
            assert_eq!(detach(&mut content_type), None);
            assert_eq!(content_type.as_deref(), original);
        }
    }
}
