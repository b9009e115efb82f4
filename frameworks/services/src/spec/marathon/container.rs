//! The container of an application: its image and its volumes.

use proffer_proto::Rejection;
use serde_json::{Value, json};

use super::super::fields::FieldReader;
use super::super::volumes::{Mode, PersistentVolume, VolumeSource, VolumeSpec};
use super::application::Draft;

pub(super) fn convert(fields: &mut FieldReader, draft: &mut Draft) {
    let Some(mut container) = fields
        .nullable("container", "a map")
        .and_then(|value: Value| draft.open("container", value))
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
    for (index, value) in container.values("volumes").into_iter().enumerate() {
        volume(&format!("container.volumes[{index}]"), value, draft);
    }
    let (rest, problems) = container.rest();
    draft.wrong.note(problems.within("container"));
    // The mappings of ports are read with the ports.
    for (name, value) in rest.into_iter().filter(|(name, _)| name != "portMappings") {
        let empty = value.is_null() || value.as_array().is_some_and(Vec::is_empty);
        if !empty {
            let accepted = "`docker` with an `image`, and `volumes`";
            draft.leave_out(format!("container.{name}"), "is not there yet", accepted);
        }
    }
}

/// The image that an application runs from.
pub(super) fn image(fields: &FieldReader) -> Option<String> {
    let image = fields.peek("container")?.get("docker")?.get("image")?;
    image.as_str().filter(|image| !image.is_empty()).map(str::to_owned)
}

fn read_image(value: Value, draft: &mut Draft) {
    const PATH: &str = "container.docker";
    let Some(mut docker) = draft.open(PATH, value) else {
        return;
    };
    draft.spec.image = docker.nullable("image", "the name of an image");
    draft.comes_from("image".to_owned(), format!("{PATH}.image"));
    // Those become ports of the service.
    let _: Option<Value> = docker.nullable("portMappings", "a list");
    // It is read with the networks.
    let _: Option<Value> = docker.nullable("network", "HOST or BRIDGE");
    for (name, nothing) in [
        ("privileged", json!(false)),
        ("forcePullImage", json!(false)),
        ("parameters", json!([])),
        ("pullConfig", json!(null)),
    ] {
        draft.asks_nothing(&mut docker, PATH, name, &nothing);
    }
    draft.close(PATH, docker);
}

fn volume(path: &str, value: Value, draft: &mut Draft) {
    let Some(mut volume) = draft.open(path, value) else {
        return;
    };
    let host: Option<String> = volume.nullable("hostPath", "a path on the host");
    let persistent: Option<Value> = volume.nullable("persistent", "a map with `size`");
    let inside: Option<String> = volume.nullable("containerPath", "a path");
    let mode: Option<String> = volume.nullable("mode", "RO or RW");
    let source = match (host, persistent) {
        (Some(host), None) => Some(VolumeSource::Host(host)),
        (None, Some(value)) => own(&format!("{path}.persistent"), value, draft),
        _ => None,
    };
    let (Some(source), Some(inside)) = (source, inside) else {
        draft.wrong.note(volume.rest().1.within(path));
        let accepted = "`containerPath` with `hostPath` or `persistent`";
        return draft.leave_out(path, "is no path of the host and no persistent volume", accepted);
    };
    let mode = match mode.as_deref() {
        Some("RO") => Mode::Ro,
        Some("RW") | None => Mode::Rw,
        Some(other) => {
            volume.reject(Rejection::new("mode", format!("is {other:?}"), "RO or RW"));
            Mode::Ro
        }
    };
    draft.close(path, volume);
    let ours = format!("volumes[{}]", draft.spec.volumes.len());
    draft.comes_from(format!("{ours}.host"), format!("{path}.hostPath"));
    draft.comes_from(format!("{ours}.path"), format!("{path}.containerPath"));
    draft.comes_from(ours, path.to_owned());
    draft.spec.volumes.push(VolumeSpec {
        source,
        path: inside,
        mode,
    });
}

/// A volume of the instance's own, on the disk where sandboxes are.
fn own(path: &str, value: Value, draft: &mut Draft) -> Option<VolumeSource> {
    let mut fields = draft.open(path, value)?;
    draft.asks_nothing(&mut fields, path, "type", &json!("root"));
    draft.asks_nothing(&mut fields, path, "constraints", &json!([]));
    let size = fields.required("size", "a number of MiB");
    draft.close(path, fields);
    Some(VolumeSource::Persistent(PersistentVolume { size }))
}
