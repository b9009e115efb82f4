//! Code generator for `proto/src/generated`. Run it with `cargo run -p proffer-codegen`.
//!
//! The generated code is checked in, so that building Proffer does not require building a protobuf compiler.

mod compiled;
mod expansion;
mod json;
mod names;
mod required;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use prost::Message as _;
use prost_types::FileDescriptorSet;

/// The id and time messages of `mesos.v1`, which derive `Ord` so that they can be map keys.
const ORDERED: &[&str] = &[
    "FrameworkID",
    "OfferID",
    "AgentID",
    "TaskID",
    "ExecutorID",
    "ContainerID",
    "OperationID",
    "MachineID",
    "TimeInfo",
    "DurationInfo",
];

/// The packages whose byte fields are reference-counted `Bytes`, so that cloning a message does not copy them.
const SHARED_BYTES: &[&str] = &[".proffer.registry.v1", ".proffer.state.v1"];

/// Large, rarely set fields, which are boxed to keep frequent messages small.
const BOXED: &[&str] = &[
    ".mesos.v1.Resource.disk",
    ".mesos.v1.Resource.reservation",
    ".mesos.v1.TaskInfo.executor",
    ".mesos.v1.TaskInfo.container",
    ".mesos.v1.TaskInfo.health_check",
    ".mesos.v1.TaskInfo.check",
    ".mesos.v1.TaskInfo.discovery",
    ".mesos.v1.Task.container",
    ".mesos.v1.Task.health_check",
    ".mesos.v1.Task.check",
    ".mesos.v1.Task.discovery",
    ".mesos.v1.ExecutorInfo.container",
    ".mesos.v1.ExecutorInfo.discovery",
    ".mesos.v1.Offer.Operation.launch_group",
    ".mesos.v1.Offer.Operation.grow_volume",
    ".mesos.v1.Offer.Operation.shrink_volume",
    ".mesos.v1.Offer.Operation.create_disk",
    ".mesos.v1.Offer.Operation.destroy_disk",
    ".mesos.v1.scheduler.Call.subscribe",
    ".mesos.v1.scheduler.Call.update_framework",
    ".mesos.v1.scheduler.Event.subscribed",
    ".proffer.link.v1.Launch.executor",
    ".proffer.registry.v1.Change.event",
];

const FILES: &[&str] = &[
    "mesos/v1/mesos.proto",
    "mesos/v1/allocator/allocator.proto",
    "mesos/v1/maintenance/maintenance.proto",
    "mesos/v1/quota/quota.proto",
    "mesos/v1/scheduler/scheduler.proto",
    "mesos/v1/executor/executor.proto",
    "mesos/v1/master/master.proto",
    "mesos/v1/agent/agent.proto",
    "proffer/access/v1/access.proto",
    "proffer/access/v1/join.proto",
    "proffer/access/v1/keys.proto",
    "proffer/link/v1/link.proto",
    "proffer/registry/v1/registry.proto",
    "proffer/raft/v1/raft.proto",
    "proffer/state/v1/state.proto",
    "proffer/calls/v1/calls.proto",
    "proffer/masters/v1/masters.proto",
    "proffer/api/v1/services.proto",
    INTERNAL_SERVICES,
];

/// The services that are generated into the module `internal`.
const INTERNAL_SERVICES: &str = "proffer/api/v1/internal.proto";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let files = generate_files()?;
    let checked_in_directory = checked_in_directory();
    fs::remove_dir_all(&checked_in_directory)?;
    fs::create_dir(&checked_in_directory)?;
    for (name, content) in &files {
        fs::write(checked_in_directory.join(name), content)?;
    }
    Ok(())
}

fn checked_in_directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../src/generated")
}

/// Generates the files and returns their contents by name.
fn generate_files() -> Result<BTreeMap<String, Vec<u8>>, Box<dyn std::error::Error>> {
    let directory = tempfile::tempdir()?;
    generate(
        &Path::new(env!("CARGO_MANIFEST_DIR")).join("../proto"),
        directory.path(),
    )?;
    Ok(read(directory.path())?)
}

fn read(directory: &Path) -> std::io::Result<BTreeMap<String, Vec<u8>>> {
    let file = |entry: std::io::Result<fs::DirEntry>| {
        let entry = entry?;
        Ok((
            entry.file_name().to_string_lossy().into_owned(),
            fs::read(entry.path())?,
        ))
    };
    fs::read_dir(directory)?.map(file).collect()
}

fn generate(root: &Path, out: &Path) -> Result<(), Box<dyn std::error::Error>> {
    let descriptors = protox::compile(FILES.iter().map(|file| root.join(file)), [root])?;
    let mut config = tonic_prost_build::Config::new();
    config.btree_map(["."]).out_dir(out);
    config.bytes(SHARED_BYTES);
    config.enable_type_names();
    for field in BOXED {
        config.boxed(field);
    }
    for id in ORDERED {
        config.message_attribute(format!(".mesos.v1.{id}"), "#[derive(PartialOrd, Ord)]");
    }
    // prost does not derive these for a recursive message.
    config.message_attribute(".mesos.v1.ContainerID", "#[derive(Eq, Hash)]");
    json::attributes(&descriptors, &mut config);
    fs::write(out.join("json_table.rs"), json::table(&descriptors))?;
    fs::write(out.join("json_types.rs"), json::types(&descriptors))?;
    fs::write(out.join("compiled_types.rs"), compiled::types(&descriptors))?;
    fs::write(out.join("expansion_table.rs"), expansion::table(&descriptors))?;
    fs::write(out.join("required_table.rs"), required::table(&descriptors))?;
    fs::write(
        out.join("descriptors.bin"),
        strip_source_info(&descriptors).encode_to_vec(),
    )?;
    let compile = |file, config| {
        tonic_prost_build::configure()
            .codec_path("crate::codec::CompiledCodec")
            .out_dir(out)
            .compile_fds_with_config(FileDescriptorSet { file }, config)
    };
    // prost writes one file for each package, and the internal services share theirs with the released ones.
    let (internal, others) = (descriptors.file.into_iter()).partition(|file| file.name() == INTERNAL_SERVICES);
    compile(internal, tonic_prost_build::Config::new())?;
    fs::rename(out.join("proffer.api.v1.rs"), out.join("proffer.api.v1.internal.rs"))?;
    compile(others, config)?;
    Ok(())
}

/// Strips comments and source locations from the descriptors.
fn strip_source_info(descriptors: &FileDescriptorSet) -> FileDescriptorSet {
    let mut descriptors = descriptors.clone();
    for file in &mut descriptors.file {
        file.source_code_info = None;
    }
    descriptors
}

#[cfg(test)]
mod tests {
    use super::{checked_in_directory, generate_files, read};

    #[test]
    fn the_code_is_that_of_the_proto_files() {
        let (generated, checked_in_directory) = (generate_files().unwrap(), read(&checked_in_directory()).unwrap());
        let names = generated.keys().chain(checked_in_directory.keys());
        let changed: Vec<_> = names
            .filter(|name| generated.get(*name) != checked_in_directory.get(*name))
            .collect();
        assert!(
            changed.is_empty(),
            "{changed:?} differ: `cargo run -p proffer-codegen` writes them anew"
        );
    }
}
