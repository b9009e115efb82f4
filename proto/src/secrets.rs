//! Secrets in task descriptions: references, values, and redaction.
//!
//! A task refers to a stored secret by name, with a [`reference`]. The secrets are stored in the masters' replicated
//! state, under [`NAMESPACE`]. A master encrypts a value when it receives it, and decrypts it when it sends a task that
//! uses it to an agent.

use crate::v1;
use crate::v1::secret::Type;

/// The namespace of the replicated state in which secrets are stored. Each key is `ROLE/NAME`.
pub const NAMESPACE: &str = "proffer/secrets";
/// The prefix of an encrypted value.
pub const SEALED: &[u8] = b"sealed\x01";
/// The size limit of a value.
pub const BYTES_MAX: usize = 64 << 10;

/// Returns the `ROLE` part of a secret's name, `ROLE/NAME`. Tasks of that role and of its descendants may use the
/// secret. The role `all` allows every role.
pub fn role_of(name: &str) -> Option<&str> {
    let (role, name) = name.rsplit_once('/')?;
    (!role.is_empty() && !name.is_empty()).then_some(role)
}

/// Creates a reference to a stored secret, which the masters resolve.
pub fn reference(name: &str) -> v1::Secret {
    v1::Secret {
        r#type: Some(Type::Reference.into()),
        reference: Some(v1::secret::Reference {
            name: name.to_owned(),
            key: None,
        }),
        value: None,
    }
}

/// Returns the name that a secret refers to, if it is a reference.
pub fn name_of(secret: &v1::Secret) -> Option<&str> {
    let reference = secret.reference.as_ref().filter(|_| secret.r#type() == Type::Reference);
    reference.map(|reference| reference.name.as_str())
}

/// Returns true if a variable refers to a stored secret.
pub fn is_reference(variable: &v1::environment::Variable) -> bool {
    variable.r#type() == v1::environment::variable::Type::Secret
        && variable.secret.as_ref().is_some_and(|secret| name_of(secret).is_some())
}

/// Returns a secret's value.
///
/// # Errors
/// The secret has no inline value. The error text is meant to be appended to the path of the secret's field, as in
/// `.value: must be set`.
pub fn value(secret: &v1::Secret) -> Result<&[u8], String> {
    match secret.r#type() {
        Type::Value => match &secret.value {
            Some(value) => Ok(&value.data),
            None => Err(".value: must be set".into()),
        },
        Type::Reference => Err(format!(
            ".reference.name: the masters have no secret `{}` that they can read",
            name_of(secret).unwrap_or_default().escape_debug()
        )),
        Type::Unknown => Err(".type: must be VALUE".into()),
    }
}

/// Returns the value of an environment variable, which may come from its secret.
///
/// # Errors
/// The value is missing or invalid. The error text is meant to be appended to the path of the variable's field, as in
/// `.secret: must be set …`.
pub fn variable(variable: &v1::environment::Variable) -> Result<&str, String> {
    use v1::environment::variable::Type as Kind;
    let text = match (variable.r#type(), &variable.secret) {
        (Kind::Secret, Some(secret)) => {
            let bytes = value(secret).map_err(|problem| format!(".secret{problem}"))?;
            std::str::from_utf8(bytes).map_err(|_| ".secret.value.data: is not UTF-8 text".to_owned())?
        }
        (Kind::Secret, None) => return Err(".secret: must be set where the type is SECRET".into()),
        (_, Some(_)) => return Err(".type: must be SECRET where `secret` is set".into()),
        (_, None) => variable.value(),
    };
    match text.contains('\0') {
        true => Err(": must not contain a NUL character".into()),
        false => Ok(text),
    }
}

/// Creates a secret with an inline value.
pub fn of(data: &[u8]) -> v1::Secret {
    v1::Secret {
        r#type: Some(Type::Value.into()),
        reference: None,
        value: Some(v1::secret::Value { data: data.to_vec() }),
    }
}

/// Returns the container with its secret values removed.
#[must_use]
pub fn hidden(mut container: v1::ContainerInfo) -> v1::ContainerInfo {
    hide_in_container(&mut container);
    container
}

/// Removes the secret values from a task.
pub fn hide_in_task(task: &mut v1::Task) {
    if let Some(container) = task.container.as_deref_mut() {
        hide_in_container(container);
    }
    let check = task.health_check.as_deref_mut();
    if let Some(command) = check.and_then(|check| check.command.as_mut()) {
        visit_command(command, &mut hide);
    }
}

/// Removes the secret values from an executor.
pub fn hide_in_executor(executor: &mut v1::ExecutorInfo) {
    in_executor(executor, &mut hide);
}

/// Visits every secret of a task.
pub fn in_task(task: &mut v1::TaskInfo, visit: &mut dyn FnMut(&mut v1::Secret)) {
    if let Some(command) = &mut task.command {
        visit_command(command, visit);
    }
    if let Some(container) = task.container.as_deref_mut() {
        visit_container(container, visit);
    }
    if let Some(executor) = task.executor.as_deref_mut() {
        in_executor(executor, visit);
    }
    let health = task
        .health_check
        .as_deref_mut()
        .and_then(|check| check.command.as_mut());
    let check = task.check.as_deref_mut().and_then(|check| check.command.as_mut());
    let commands = health.into_iter().chain(check.map(|check| &mut check.command));
    commands.for_each(|command| visit_command(command, visit));
}

/// Visits every secret of an executor.
pub fn in_executor(executor: &mut v1::ExecutorInfo, visit: &mut dyn FnMut(&mut v1::Secret)) {
    if let Some(command) = &mut executor.command {
        visit_command(command, visit);
    }
    if let Some(container) = executor.container.as_deref_mut() {
        visit_container(container, visit);
    }
}

fn visit_command(command: &mut v1::CommandInfo, visit: &mut dyn FnMut(&mut v1::Secret)) {
    let variables = command
        .environment
        .iter_mut()
        .flat_map(|environment| &mut environment.variables);
    variables
        .filter_map(|variable| variable.secret.as_mut())
        .for_each(visit);
}

fn hide_in_container(container: &mut v1::ContainerInfo) {
    visit_container(container, &mut hide);
    let images = container.volumes.iter_mut().filter_map(|volume| volume.image.as_mut());
    let root_image = container.mesos.as_mut().and_then(|mesos| mesos.image.as_mut());
    images.chain(root_image).for_each(hide_credential);
}

fn visit_container(container: &mut v1::ContainerInfo, visit: &mut dyn FnMut(&mut v1::Secret)) {
    let images = container
        .mesos
        .as_mut()
        .and_then(|mesos| mesos.image.as_mut())
        .into_iter();
    let sources = container.volumes.iter_mut().flat_map(|volume| {
        let source = volume.source.as_mut().and_then(|source| source.secret.as_mut());
        source
            .into_iter()
            .chain(volume.image.as_mut().and_then(registry_secret))
    });
    sources.chain(images.filter_map(registry_secret)).for_each(visit);
}

/// Returns the registry credentials of an image.
fn registry_secret(image: &mut v1::Image) -> Option<&mut v1::Secret> {
    image.docker.as_mut()?.config.as_mut()
}

#[allow(deprecated)]
fn hide_credential(image: &mut v1::Image) {
    let credential = image.docker.as_mut().and_then(|docker| docker.credential.as_mut());
    if let Some(credential) = credential {
        credential.secret = None;
    }
}

fn hide(secret: &mut v1::Secret) {
    if let Some(value) = &mut secret.value {
        value.data.clear();
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    #[test]
    fn a_variable_has_one_value() {
        use v1::environment::variable::Type as Kind;
        let make = |kind: Option<Kind>, value: Option<&str>, secret: Option<v1::Secret>| v1::environment::Variable {
            name: "N".into(),
            r#type: kind.map(Into::into),
            value: value.map(Into::into),
            secret,
        };
        assert_eq!(variable(&make(None, Some("v"), None)).unwrap(), "v");
        assert_eq!(variable(&make(Some(Kind::Secret), None, Some(of(b"s")))).unwrap(), "s");
        for bad in [
            make(Some(Kind::Secret), Some("v"), None),
            make(None, None, Some(of(b"s"))),
            make(Some(Kind::Secret), None, Some(of(&[0xff]))),
            make(Some(Kind::Secret), None, Some(of(b"a\0b"))),
            make(Some(Kind::Secret), None, Some(v1::Secret::default())),
            make(None, Some("a\0b"), None),
        ] {
            assert!(variable(&bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn those_who_look_see_no_secret() {
        let docker = v1::image::Docker {
            config: Some(of(b"s3cret")),
            ..Default::default()
        };
        let image = v1::Image {
            docker: Some(docker),
            ..Default::default()
        };
        let source = v1::volume::Source {
            secret: Some(of(b"s3cret")),
            ..Default::default()
        };
        let volume = v1::Volume {
            source: Some(source),
            image: Some(image.clone()),
            ..Default::default()
        };
        let container = v1::ContainerInfo {
            volumes: vec![volume],
            mesos: Some(v1::container_info::MesosInfo { image: Some(image) }),
            ..Default::default()
        };
        let variable = v1::environment::Variable {
            name: "N".into(),
            secret: Some(of(b"s3cret")),
            ..Default::default()
        };
        let command = v1::CommandInfo {
            environment: Some(v1::Environment {
                variables: vec![variable],
            }),
            ..Default::default()
        };
        let check = v1::HealthCheck {
            command: Some(command.clone()),
            ..Default::default()
        };
        let mut task = v1::Task {
            container: Some(Box::new(container.clone())),
            health_check: Some(Box::new(check)),
            ..Default::default()
        };
        let mut executor = v1::ExecutorInfo {
            command: Some(command),
            container: Some(Box::new(container.clone())),
            ..Default::default()
        };
        let shows = |bytes: Vec<u8>| bytes.windows(6).any(|part| part == b"s3cret");
        assert!(shows(task.encode_to_vec()) && shows(executor.encode_to_vec()));
        hide_in_task(&mut task);
        hide_in_executor(&mut executor);
        assert!(!shows(task.encode_to_vec()) && !shows(executor.encode_to_vec()));
        assert!(!shows(hidden(container).encode_to_vec()));
    }
}
