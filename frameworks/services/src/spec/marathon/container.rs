//! Conversion of Marathon's `container` field: the image and volumes.

use proffer_proto::Rejection;
use serde_json::{Value, json};

use super::super::fields::FieldReader;
use super::super::volumes::{Mode, PersistentVolume, VolumeSource, VolumeSpec};
use super::application::DraftSpec;

pub(super) fn convert(fields: &mut FieldReader, draft: &mut DraftSpec) {
    let Some(mut container) = fields
        .nullable("container", "a map")
        .and_then(|value: Value| draft.begin_object("container", value))
    else {
        return;
    };
    let kind: Option<String> = container.nullable("type", "MESOS or DOCKER");
    if let Some(kind) = kind.filter(|kind| kind != "MESOS" && kind != "DOCKER") {
        container.reject(Rejection::new("type", format!("is {kind:?}"), "MESOS or DOCKER"));
    }
    if let Some(docker) = container.nullable("docker", "a map with `image`") {
        read_image(docker, draft);
    }
    // Marathon's own example has the field at this level.
    ignore_force_pull(&mut container);
    for (index, value) in container.values("volumes").into_iter().enumerate() {
        convert_volume(&format!("container.volumes[{index}]"), value, draft);
    }
    let (rest, problems) = container.rest();
    draft.invalid.push(problems.within("container"));
    // `portMappings` is skipped here, because the `ports` module converts it.
    for (name, value) in rest.into_iter().filter(|(name, _)| name != "portMappings") {
        let empty = value.is_null() || value.as_array().is_some_and(Vec::is_empty);
        if !empty {
            let accepted = "`docker` with an `image`, and `volumes`";
            draft.add_unsupported(format!("container.{name}"), "is not supported", accepted);
        }
    }
}

pub(super) fn image(fields: &FieldReader) -> Option<String> {
    let image = fields.peek("container")?.get("docker")?.get("image")?;
    image.as_str().filter(|image| !image.is_empty()).map(str::to_owned)
}

fn read_image(value: Value, draft: &mut DraftSpec) {
    const PATH: &str = "container.docker";
    let Some(mut docker) = draft.begin_object(PATH, value) else {
        return;
    };
    draft.spec.image = docker.nullable("image", "the name of an image");
    draft.map_path("image".to_owned(), format!("{PATH}.image"));
    // Only marks the field as read; the `ports` module converts it.
    let _: Option<Value> = docker.nullable("portMappings", "a list");
    // Only marks the field as read; the `ports` module converts it.
    let _: Option<Value> = docker.nullable("network", "HOST or BRIDGE");
    ignore_force_pull(&mut docker);
    for (name, default) in [
        ("privileged", json!(false)),
        ("parameters", json!([])),
        ("pullConfig", json!(null)),
    ] {
        draft.require_default(&mut docker, PATH, name, &default);
    }
    draft.finish_object(PATH, docker);
}

/// Accepts `forcePullImage`. Every new version and every restart of a service resolves the image's tag anyway.
fn ignore_force_pull(fields: &mut FieldReader) {
    let _: Option<bool> = fields.nullable("forcePullImage", "true or false");
}

fn convert_volume(path: &str, value: Value, draft: &mut DraftSpec) {
    let Some(mut volume) = draft.begin_object(path, value) else {
        return;
    };
    let host: Option<String> = volume.nullable("hostPath", "a path on the host");
    let persistent: Option<Value> = volume.nullable("persistent", "a map with `size`");
    let container_path: Option<String> = volume.nullable("containerPath", "a path");
    let mode: Option<String> = volume.nullable("mode", "RO or RW");
    let source = match (host, persistent) {
        (Some(host), None) => Some(VolumeSource::Host(host)),
        (None, Some(value)) => persistent_volume(&format!("{path}.persistent"), value, draft),
        _ => None,
    };
    let (Some(source), Some(container_path)) = (source, container_path) else {
        draft.invalid.push(volume.rest().1.within(path));
        let accepted = "`containerPath` with `hostPath` or `persistent`";
        return draft.add_unsupported(path, "is neither a host path nor a persistent volume", accepted);
    };
    let mode = match mode.as_deref() {
        Some("RO") => Mode::Ro,
        Some("RW") | None => Mode::Rw,
        Some(other) => {
            volume.reject(Rejection::new("mode", format!("is {other:?}"), "RO or RW"));
            Mode::Ro
        }
    };
    draft.finish_object(path, volume);
    let spec_path = format!("volumes[{}]", draft.spec.volumes.len());
    draft.map_path(format!("{spec_path}.host"), format!("{path}.hostPath"));
    draft.map_path(format!("{spec_path}.path"), format!("{path}.containerPath"));
    draft.map_path(spec_path, path.to_owned());
    draft.spec.volumes.push(VolumeSpec {
        source,
        path: container_path,
        mode,
    });
}

/// Converts a persistent volume on the agent's root disk.
fn persistent_volume(path: &str, value: Value, draft: &mut DraftSpec) -> Option<VolumeSource> {
    let mut fields = draft.begin_object(path, value)?;
    draft.require_default(&mut fields, path, "type", &json!("root"));
    draft.require_default(&mut fields, path, "constraints", &json!([]));
    let size = fields.required("size", "a number of MiB");
    draft.finish_object(path, fields);
    Some(VolumeSource::Persistent(PersistentVolume { size }))
}
