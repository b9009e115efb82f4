//! Conversion of a specification's fields to the parts of a `TaskInfo`. A `fill` argument expands the placeholders in a
//! text.

use std::time::Duration;

use proffer_proto::lifecycle::FILE_MODE_LABEL_PREFIX;
use proffer_proto::secrets;
use proffer_proto::v1::{
    CommandInfo, ContainerInfo, Image, KillPolicy, Label, Secret, Volume, command_info, container_info, environment,
    image, volume,
};
use proffer_sdk::task;

use crate::artifacts::Artifact;
use crate::files::FileSpec;
use crate::run::Run;
use crate::volumes::{Mode, VolumeSource, VolumeSpec};

/// The command, without its environment.
pub fn command(run: &Run, fill: impl Fn(&str) -> String) -> CommandInfo {
    let exec = |words: &[String]| exec_command(words.iter().map(|word| fill(word)).collect());
    match run {
        Run::Command(line) => CommandInfo {
            shell: Some(true),
            value: Some(fill(line)),
            ..CommandInfo::default()
        },
        Run::Argv(argv) => exec(argv),
        Run::Arguments(arguments) => CommandInfo {
            value: None,
            ..exec(arguments)
        },
    }
}

/// A command that runs without a shell.
pub fn exec_command(argv: Vec<String>) -> CommandInfo {
    CommandInfo {
        shell: Some(false),
        value: argv.first().cloned(),
        arguments: argv,
        ..CommandInfo::default()
    }
}

/// A kill policy with this grace period.
pub fn kill_policy(seconds: f64) -> KillPolicy {
    task::kill_policy(Duration::from_secs_f64(seconds))
}

pub fn plain_variable(name: &str, value: String) -> environment::Variable {
    environment::Variable {
        name: name.to_owned(),
        value: Some(value),
        ..Default::default()
    }
}

pub fn secret_variable(name: &str, secret: Secret) -> environment::Variable {
    environment::Variable {
        name: name.to_owned(),
        r#type: Some(environment::variable::Type::Secret.into()),
        secret: Some(secret),
        value: None,
    }
}

pub fn uris(artifacts: &[Artifact]) -> Vec<command_info::Uri> {
    let uris = artifacts.iter().map(|artifact| command_info::Uri {
        value: artifact.uri.clone(),
        executable: Some(artifact.executable),
        extract: Some(artifact.extract && !artifact.executable),
        cache: Some(artifact.cache),
        output_file: artifact.path.clone(),
        checksum: artifact.checksum.clone(),
    });
    uris.collect()
}

pub fn host_mounts(volumes: &[VolumeSpec]) -> Vec<Volume> {
    let host_volumes = volumes.iter().filter_map(|spec| match (&spec.source, spec.mode) {
        (VolumeSource::Host(host), Mode::Ro) => Some(task::host_volume(&spec.path, host, volume::Mode::Ro)),
        (VolumeSource::Host(host), Mode::Rw) => Some(task::host_volume(&spec.path, host, volume::Mode::Rw)),
        // Persistent volumes are among the task's resources.
        (VolumeSource::Persistent(_), _) => None,
    });
    host_volumes.collect()
}

/// The mounts of host paths and of files. Inline files are sent as secrets, which `content` builds.
pub fn mounts(volumes: &[VolumeSpec], files: &[FileSpec], content: impl Fn(&FileSpec) -> Secret) -> Vec<Volume> {
    let files = files.iter().map(|file| match &file.secret {
        Some(name) => task::secret_volume(&file.path, secrets::reference(name)),
        None => task::secret_volume(&file.path, content(file)),
    });
    host_mounts(volumes).into_iter().chain(files).collect()
}

/// The task labels that set the permissions of files.
pub fn file_mode_labels(files: &[FileSpec]) -> impl Iterator<Item = Label> {
    files.iter().filter_map(|file| {
        Some(Label {
            key: format!("{FILE_MODE_LABEL_PREFIX}{}", file.path),
            value: Some(file.mode?.to_string()),
        })
    })
}

/// The container of a task; `None` if it has neither an image nor mounts.
pub fn container_with(image: Option<&str>, volumes: Vec<Volume>) -> Option<ContainerInfo> {
    let mesos = image.map(|name| container_info::MesosInfo {
        image: Some(Image {
            r#type: image::Type::Docker.into(),
            // A tag is resolved again at each launch until the image reference is pinned to a digest.
            cached: Some(name.contains('@')),
            docker: Some(image::Docker {
                name: name.to_owned(),
                ..Default::default()
            }),
            ..Default::default()
        }),
    });
    (mesos.is_some() || !volumes.is_empty()).then(|| ContainerInfo {
        r#type: container_info::Type::Mesos.into(),
        volumes,
        mesos,
        ..Default::default()
    })
}
