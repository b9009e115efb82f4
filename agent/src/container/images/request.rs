//! Parsing of the image request in a `ContainerInfo`. Does no I/O.

use proffer_images::{ImageRequest, Source};
use proffer_proto::v1::container_info::{DockerInfo, Type};
use proffer_proto::{redact, secrets, v1};

/// Returns the request to pull a container's image, and the image's display name. Returns `None` if the container has
/// no image.
pub(crate) fn parse(container: &v1::ContainerInfo) -> Result<Option<(ImageRequest, String)>, String> {
    let image = container.mesos.as_ref().and_then(|mesos| mesos.image.as_ref());
    match (container.r#type(), &container.docker, image) {
        (Type::Docker, Some(docker), None) => parse_docker(docker).map(Some),
        (Type::Docker, _, Some(_)) => Err("container.mesos: must be unset when `type` is DOCKER".into()),
        (Type::Docker, None, None) => Err("container.docker: must be set when `type` is DOCKER".into()),
        (Type::Mesos, Some(_), _) => Err("container.docker: must be unset when `type` is MESOS".into()),
        (Type::Mesos, None, Some(image)) => parse_mesos(image).map(Some),
        (Type::Mesos, None, None) => Ok(None),
    }
}

/// Returns true if the container requests an image, valid or not.
pub(crate) fn has_image(container: Option<&v1::ContainerInfo>) -> bool {
    container.is_some_and(|container| !matches!(parse(container), Ok(None)))
}

fn parse_docker(docker: &DockerInfo) -> Result<(ImageRequest, String), String> {
    // A privileged container runs only with `--drop-privileged` (see `task_confinement`), and then without privileges.
    // Its parameters for access to Docker are therefore ignored instead of rejected.
    let is_dropped = |parameter: &v1::Parameter| docker.privileged() && grants_docker_access(parameter);
    if let Some(parameter) = docker.parameters.iter().find(|parameter| !is_dropped(parameter)) {
        let key = parameter.key.escape_debug();
        return Err(format!("container.docker.parameters: `{key}` is not supported"));
    }
    Ok((
        parse_name(&docker.image, !docker.force_pull_image())?,
        docker.image.clone(),
    ))
}

/// Returns true for the parameters that give a container access to the host's Docker daemon: its socket, and its group.
fn grants_docker_access(parameter: &v1::Parameter) -> bool {
    match parameter.key.as_str() {
        "group-add" => true,
        "volume" => parameter.value.split(':').nth(1) == Some("/var/run/docker.sock"),
        _ => false,
    }
}

#[allow(deprecated, reason = "a deprecated field must be rejected, not ignored")]
fn parse_mesos(image: &v1::Image) -> Result<(ImageRequest, String), String> {
    let missing = |field: &str| format!("container.mesos.image.{field}: must be set for this `type`");
    match image.r#type() {
        v1::image::Type::Docker => {
            let docker = image.docker.as_ref().ok_or_else(|| missing("docker"))?;
            if docker.credential.is_some() {
                return Err("container.mesos.image.docker.credential: is not supported; use `config`".into());
            }
            let credentials = docker.config.as_ref().map(secrets::value).transpose();
            let credentials = credentials.map_err(|problem| format!("container.mesos.image.docker.config{problem}"))?;
            let request = ImageRequest {
                credentials: credentials.map(<[u8]>::to_vec),
                ..parse_name(&docker.name, image.cached())?
            };
            Ok((request, docker.name.clone()))
        }
        v1::image::Type::Appc => {
            let appc = image.appc.as_ref().ok_or_else(|| missing("appc"))?;
            if appc.id.is_some() {
                return Err("container.mesos.image.appc.id: is not supported; leave it unset".into());
            }
            let labels = appc.labels.iter().flat_map(|labels| &labels.labels);
            let version = { labels }.find(|label| label.key == "version");
            let request = ImageRequest {
                source: Source::Appc(appc.name.clone(), version.and_then(|label| label.value.clone())),
                cached: image.cached(),
                credentials: None,
            };
            Ok((request, redact::uri(&appc.name)))
        }
    }
}

/// Parses the name of an image in a registry.
pub(super) fn parse_name(name: &str, cached: bool) -> Result<ImageRequest, String> {
    let name = name.parse().map_err(|problem| format!("image: {problem}"))?;
    Ok(ImageRequest {
        source: Source::Docker(name),
        cached,
        credentials: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn docker(image: &str) -> v1::ContainerInfo {
        v1::ContainerInfo {
            r#type: Type::Docker.into(),
            docker: Some(DockerInfo {
                image: image.into(),
                ..DockerInfo::default()
            }),
            ..v1::ContainerInfo::default()
        }
    }

    #[test]
    fn both_ways_to_name_an_image_mean_the_same() {
        let image = v1::Image {
            r#type: v1::image::Type::Docker.into(),
            docker: Some(v1::image::Docker {
                name: "nginx:1".into(),
                ..v1::image::Docker::default()
            }),
            ..v1::Image::default()
        };
        let mesos = v1::ContainerInfo {
            r#type: Type::Mesos.into(),
            mesos: Some(v1::container_info::MesosInfo { image: Some(image) }),
            ..v1::ContainerInfo::default()
        };
        assert_eq!(parse(&mesos), parse(&docker("nginx:1")));
        assert!(parse(&mesos).unwrap().unwrap().0.cached);
        let host = v1::ContainerInfo {
            r#type: Type::Mesos.into(),
            ..v1::ContainerInfo::default()
        };
        assert_eq!(parse(&host), Ok(None));
    }

    #[test]
    fn only_docker_access_of_a_privileged_container_is_dropped() {
        for (privileged, key, value, is_accepted) in [
            (true, "volume", "/run/docker.sock:/var/run/docker.sock", true),
            (true, "group-add", "998", true),
            (true, "volume", "/srv/data:/data", false),
            (true, "shm-size", "1g", false),
            (false, "group-add", "998", false),
        ] {
            let mut container = docker("nginx");
            let info = container.docker.as_mut().unwrap();
            info.privileged = Some(privileged);
            info.parameters = vec![v1::Parameter {
                key: key.into(),
                value: value.into(),
            }];
            assert_eq!(parse(&container).is_ok(), is_accepted, "{privileged} {key}={value}");
        }
    }

    #[test]
    fn what_cannot_be_had_is_named() {
        assert_eq!(
            parse(&docker("Nginx")).unwrap_err(),
            "image: \"Nginx\": image names must be lower case"
        );
        let mut tuned = docker("nginx");
        tuned.docker.as_mut().unwrap().parameters = vec![v1::Parameter {
            key: "shm-size".into(),
            value: "1".into(),
        }];
        assert!(parse(&tuned).unwrap_err().contains("`shm-size`"));
        let mut empty = docker("nginx");
        empty.docker = None;
        assert!(parse(&empty).unwrap_err().contains("container.docker"));
    }
}
