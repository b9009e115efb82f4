//! Validation of a task's volumes against the operator's policy, and their conversion to mounts. Does no I/O.

use std::path::{Component, Path, PathBuf};

use proffer_proto::lifecycle::{FILE_MODE_LABEL_PREFIX, parse_file_mode};
use proffer_proto::secrets;
use proffer_proto::v1;
use proffer_proto::v1::volume::source::{DockerVolume, Type, sandbox_path};

use crate::core::LaunchFailure;
use crate::launch::failure::{invalid, unauthorized};
use crate::spec::{Policy, SecretBytes, Volume, VolumeSource};

const COUNT_MAX: usize = 32;
/// The directories in which a volume must not be mounted.
const PROTECTED_DIRS: [&str; 3] = ["/proc", "/sys", "/dev"];

/// Returns the mounts that a task requests. `in_pod` is true for a task of a task group, which may mount directories
/// that the group shares.
pub(crate) fn from_task(task: &v1::TaskInfo, policy: &Policy, in_pod: bool) -> Result<Vec<Volume>, LaunchFailure> {
    let requested = task.container.as_ref().map_or(&[][..], |container| &container.volumes);
    if requested.len() > COUNT_MAX {
        return Err(invalid(format!(
            "container.volumes: {} volumes exceed the limit of {COUNT_MAX}",
            requested.len()
        )));
    }
    let mut volumes: Vec<Volume> = Vec::new();
    for (index, volume) in requested.iter().enumerate() {
        let volume = parse_volume(volume, policy, in_pod).map_err(|mut failure| {
            failure.message = format!("container.volumes[{index}].{}", failure.message);
            failure
        })?;
        if volumes.iter().any(|other| other.target == volume.target) {
            return Err(invalid(format!(
                "container.volumes[{index}].container_path: another volume is mounted there"
            )));
        }
        volumes.push(volume);
    }
    set_file_modes(task, &mut volumes)?;
    Ok(volumes)
}

/// Applies the task's file mode labels to its secret volumes.
fn set_file_modes(task: &v1::TaskInfo, volumes: &mut [Volume]) -> Result<(), LaunchFailure> {
    for label in task.labels.iter().flat_map(|labels| &labels.labels) {
        let Some(path) = label.key.strip_prefix(FILE_MODE_LABEL_PREFIX) else {
            continue;
        };
        let reject = |problem: &str| invalid(format!("labels: `{}` {problem}", label.key.escape_debug()));
        let path = target(path).ok();
        let volume = volumes.iter_mut().find(|volume| Some(&volume.target) == path.as_ref());
        let Some(VolumeSource::Secret { mode, .. }) = volume.map(|volume| &mut volume.source) else {
            return Err(reject("must end with the container_path of a secret volume"));
        };
        *mode = Some(parse_file_mode(label.value()).ok_or_else(|| reject("must be an octal mode up to 0777"))?);
    }
    Ok(())
}

fn parse_volume(volume: &v1::Volume, policy: &Policy, in_pod: bool) -> Result<Volume, LaunchFailure> {
    if volume.image.is_some() {
        return Err(invalid("image: is not supported yet; leave it unset".into()));
    }
    let source = source(volume, policy, in_pod)?;
    let read_only = volume.mode() == v1::volume::Mode::Ro || matches!(source, VolumeSource::Secret { .. });
    Ok(Volume {
        source,
        target: target(&volume.container_path)?,
        read_only,
    })
}

/// Validates and normalizes a volume's `container_path`.
pub(crate) fn target(path: &str) -> Result<PathBuf, LaunchFailure> {
    let reject = |problem: &str| Err(invalid(format!("container_path: `{}` {problem}", path.escape_debug())));
    let parsed = Path::new(path);
    if path.contains('\0') || !has_no_parent_dir(parsed) {
        return reject("must be a path without `..`, relative to the sandbox or absolute");
    }
    let normalized: PathBuf = parsed.components().filter(|part| *part != Component::CurDir).collect();
    if normalized.file_name().is_none() {
        return reject("must name a file or directory");
    }
    if PROTECTED_DIRS.iter().any(|covered| parsed.starts_with(covered)) {
        return reject("is in /proc, /sys or /dev, where no volume may be mounted");
    }
    Ok(normalized)
}

fn source(volume: &v1::Volume, policy: &Policy, in_pod: bool) -> Result<VolumeSource, LaunchFailure> {
    let Some(source) = &volume.source else {
        let path = volume.host_path.as_deref();
        let path = path.ok_or_else(|| invalid("source: must be set, unless `host_path` is".into()))?;
        // As in Mesos, a relative `host_path` is in the sandbox.
        return match path.starts_with('/') {
            true => host("host_path", path, policy),
            false => sandbox_relative("host_path", path).map(|path| VolumeSource::Sandbox { path }),
        };
    };
    if volume.host_path.is_some() {
        return Err(invalid("host_path: must be unset when `source` is set".into()));
    }
    let missing = |field: &str| invalid(format!("source.{field}: must be set"));
    match source.r#type() {
        Type::HostPath => {
            let details = source.host_path.as_ref().ok_or_else(|| missing("host_path"))?;
            let mode = details.mount_propagation.as_ref().map(|propagation| propagation.mode());
            if mode == Some(v1::mount_propagation::Mode::Bidirectional) {
                let text = "source.host_path.mount_propagation: BIDIRECTIONAL is not supported; use HOST_TO_CONTAINER";
                return Err(invalid(text.into()));
            }
            host("source.host_path.path", &details.path, policy)
        }
        Type::SandboxPath => {
            let details = source.sandbox_path.as_ref().ok_or_else(|| missing("sandbox_path"))?;
            let path = sandbox_relative("source.sandbox_path.path", &details.path)?;
            match details.r#type() {
                sandbox_path::Type::Parent if in_pod => Ok(VolumeSource::Pod { path }),
                sandbox_path::Type::Parent => Err(invalid(
                    "source.sandbox_path.type: PARENT is only for tasks of a group; use SELF".into(),
                )),
                _ => Ok(VolumeSource::Sandbox { path }),
            }
        }
        Type::Secret => {
            let secret = source.secret.as_ref().ok_or_else(|| missing("secret"))?;
            let bytes = secrets::value(secret).map_err(|problem| invalid(format!("source.secret{problem}")))?;
            let bytes = SecretBytes::new(bytes.to_vec());
            Ok(VolumeSource::Secret { bytes, mode: None })
        }
        Type::DockerVolume => docker(
            source.docker_volume.as_ref().ok_or_else(|| missing("docker_volume"))?,
            policy,
        ),
        Type::Unknown => Err(invalid(
            "source.type: must be HOST_PATH, SANDBOX_PATH, DOCKER_VOLUME or SECRET".into(),
        )),
    }
}

/// Maps a Docker volume to the subdirectory of `--docker-volumes` with its name.
fn docker(volume: &DockerVolume, policy: &Policy) -> Result<VolumeSource, LaunchFailure> {
    let reject = |field: &str, problem: &str| Err(invalid(format!("source.docker_volume.{field}: {problem}")));
    if !matches!(volume.driver(), "" | "local") {
        return reject("driver", "only `local` is supported");
    }
    if volume
        .driver_options
        .as_ref()
        .is_some_and(|options| !options.parameter.is_empty())
    {
        return reject("driver_options", "is not supported; leave it unset");
    }
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-');
    if !volume.name.starts_with(|c: char| c.is_ascii_alphanumeric()) || !volume.name.chars().all(is_allowed) {
        return reject(
            "name",
            "must consist of [A-Za-z0-9_.-], and start with a letter or digit",
        );
    }
    let Some(directory) = &policy.docker_volumes else {
        return Err(unauthorized(format!(
            "source.docker_volume: this agent has no Docker volumes; start it with --docker-volumes DIR, and create DIR/{}",
            volume.name
        )));
    };
    Ok(VolumeSource::Host {
        allowed: directory.clone(),
        path: PathBuf::from(&volume.name),
    })
}

fn sandbox_relative(field: &str, path: &str) -> Result<PathBuf, LaunchFailure> {
    let relative = Path::new(path);
    if path.is_empty() || path.contains('\0') || relative.is_absolute() || !has_no_parent_dir(relative) {
        let problem = "must be a path in the sandbox, without `..`";
        return Err(invalid(format!("{field}: `{}` {problem}", path.escape_debug())));
    }
    Ok(relative
        .components()
        .filter(|part| *part != Component::CurDir)
        .collect())
}

fn host(field: &str, path: &str, policy: &Policy) -> Result<VolumeSource, LaunchFailure> {
    let parsed = Path::new(path);
    if path.contains('\0') || !parsed.is_absolute() || !has_no_parent_dir(parsed) {
        let problem = "must be an absolute path without `..`";
        return Err(invalid(format!("{field}: `{}` {problem}", path.escape_debug())));
    }
    let allowed = policy.host_volumes.iter().filter(|allowed| parsed.starts_with(allowed));
    let allowed = allowed.max_by_key(|allowed| allowed.components().count());
    let Some(allowed) = allowed else {
        let allowed_list: Vec<_> = policy
            .host_volumes
            .iter()
            .map(|path| path.display().to_string())
            .collect();
        let allowed_list = if allowed_list.is_empty() {
            "none".into()
        } else {
            allowed_list.join(", ")
        };
        return Err(unauthorized(format!(
            "{field}: tasks of this agent may not mount `{}`; allowed directories: {allowed_list} (--host-volumes)",
            path.escape_debug()
        )));
    };
    let relative = parsed.strip_prefix(allowed).unwrap_or(parsed);
    Ok(VolumeSource::Host {
        allowed: allowed.clone(),
        path: relative.to_owned(),
    })
}

/// Returns true if the path has no `..`.
fn has_no_parent_dir(path: &Path) -> bool {
    !path.components().any(|part| part == Component::ParentDir)
}

#[cfg(test)]
mod tests {
    use proffer_proto::v1::volume::{Mode, Source};

    use super::*;

    fn check(volume: v1::Volume) -> Result<Volume, String> {
        let policy = Policy {
            host_volumes: vec!["/srv/data".into(), "/srv/data/deep".into()],
            ..Policy::default()
        };
        let task = v1::TaskInfo {
            container: Some(Box::new(v1::ContainerInfo {
                volumes: vec![volume],
                ..Default::default()
            })),
            ..Default::default()
        };
        let volumes =
            from_task(&task, &policy, false).map_err(|failure| format!("{:?} {}", failure.kind, failure.message))?;
        Ok(volumes.into_iter().next().unwrap())
    }

    fn volume(container_path: &str, host_path: &str) -> v1::Volume {
        v1::Volume {
            container_path: container_path.into(),
            mode: Mode::Rw.into(),
            host_path: Some(host_path.into()),
            ..Default::default()
        }
    }

    fn sourced(source: Source) -> v1::Volume {
        v1::Volume {
            host_path: None,
            source: Some(source),
            ..volume("a", "")
        }
    }

    #[test]
    fn paths_are_those_that_the_operator_allows() {
        let host = check(volume("./in/./side", "/srv/data/deep/x")).unwrap();
        assert_eq!(host.target, Path::new("in/side"));
        let source = VolumeSource::Host {
            allowed: "/srv/data/deep".into(),
            path: "x".into(),
        };
        assert_eq!(host.source, source);
        assert!(!host.read_only);
        let details = check(volume("/opt/x", "cache")).unwrap();
        assert_eq!(details.source, VolumeSource::Sandbox { path: "cache".into() });
        for (container_path, host_path, problem) in [
            (
                "a",
                "/srv/database",
                "Unauthorized container.volumes[0].host_path: tasks of this agent may not",
            ),
            ("a", "/", "Unauthorized"),
            ("a", "/srv/data/../../etc", "Invalid container.volumes[0].host_path"),
            ("a", "../other", "Invalid container.volumes[0].host_path"),
            ("a", "", "Invalid container.volumes[0].host_path"),
            ("a", "x\0y", "Invalid container.volumes[0].host_path"),
            ("", "x", "Invalid container.volumes[0].container_path"),
            ("/", "x", "Invalid container.volumes[0].container_path"),
            (".", "x", "Invalid container.volumes[0].container_path"),
            ("../a", "x", "Invalid container.volumes[0].container_path"),
            ("/opt/../etc", "x", "Invalid container.volumes[0].container_path"),
            ("/proc/self", "x", "Invalid container.volumes[0].container_path"),
        ] {
            let error = check(volume(container_path, host_path)).unwrap_err();
            assert!(error.starts_with(problem), "{container_path:?} {host_path:?}: {error}");
        }
    }

    #[test]
    fn a_docker_volume_is_a_subdirectory_of_the_configured_one() {
        let named = |driver: &str, name: &str| DockerVolume {
            driver: Some(driver.into()),
            name: name.into(),
            driver_options: None,
        };
        let policy = Policy {
            docker_volumes: Some("/srv/volumes".into()),
            ..Policy::default()
        };
        let expected = VolumeSource::Host {
            allowed: "/srv/volumes".into(),
            path: "dags".into(),
        };
        assert_eq!(docker(&named("local", "dags"), &policy).unwrap(), expected);
        for (driver, name) in [
            ("rexray", "dags"),
            ("local", ""),
            ("local", ".."),
            ("local", "a/b"),
            ("local", "/a"),
        ] {
            assert!(docker(&named(driver, name), &policy).is_err(), "{driver} {name}");
        }
        let rejection = docker(&named("local", "dags"), &Policy::default()).unwrap_err();
        assert!(rejection.message.contains("--docker-volumes"), "{}", rejection.message);
    }

    #[test]
    fn tasks_of_a_group_share_what_is_their_pod_s() {
        let shared = sourced(Source {
            r#type: Some(Type::SandboxPath.into()),
            sandbox_path: Some(v1::volume::source::SandboxPath {
                r#type: Some(sandbox_path::Type::Parent.into()),
                path: "shared".into(),
            }),
            ..Default::default()
        });
        let task = v1::TaskInfo {
            container: Some(Box::new(v1::ContainerInfo {
                volumes: vec![shared],
                ..Default::default()
            })),
            ..Default::default()
        };
        let volumes = from_task(&task, &Policy::default(), true).unwrap();
        assert_eq!(volumes[0].source, VolumeSource::Pod { path: "shared".into() });
    }

    #[test]
    fn what_cannot_be_had_is_named() {
        let secret = |secret: v1::Secret| {
            sourced(Source {
                r#type: Some(Type::Secret.into()),
                secret: Some(secret),
                ..Default::default()
            })
        };
        let value = check(secret(secrets::of(b"s3cret"))).unwrap();
        assert!(value.read_only, "though it asks for more");
        assert!(!format!("{value:?}").contains("s3cret"));
        let reference = v1::Secret {
            r#type: Some(v1::secret::Type::Reference.into()),
            reference: Some(v1::secret::Reference {
                name: "vault".into(),
                key: None,
            }),
            value: None,
        };
        for (volume, problem) in [
            (secret(reference), "source.secret.reference.name"),
            (secret(v1::Secret::default()), "source.secret.type"),
            (sourced(Source::default()), "source.type"),
            (
                sourced(Source {
                    r#type: Some(Type::DockerVolume.into()),
                    ..Default::default()
                }),
                "source.docker_volume: must be set",
            ),
            (
                sourced(Source {
                    r#type: Some(Type::SandboxPath.into()),
                    sandbox_path: Some(v1::volume::source::SandboxPath {
                        r#type: Some(sandbox_path::Type::Parent.into()),
                        path: "x".into(),
                    }),
                    ..Default::default()
                }),
                "source.sandbox_path.type",
            ),
        ] {
            let error = check(volume).unwrap_err();
            assert!(
                error.starts_with(&format!("Invalid container.volumes[0].{problem}")),
                "{error}"
            );
        }
    }
}
