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
    ".proffer.link.v1.MasterMessage.body.history_request",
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
    "proffer/tasks/v1/tasks.proto",
    "proffer/membership/v1/membership.proto",
    "proffer/link/v1/link.proto",
    "proffer/registry/v1/registry.proto",
    "proffer/raft/v1/raft.proto",
    "proffer/state/v1/state.proto",
    "proffer/calls/v1/calls.proto",
    "proffer/masters/v1/masters.proto",
    "proffer/api/v1/services.proto",
    "proffer/certificates/v1/certificates.proto",
    "proffer/principals/v1/principals.proto",
    "proffer/quota/v1/quota.proto",
    "proffer/security/v1/security.proto",
    INTERNAL_SERVICES,
];

/// The services that are generated into the module `internal`.
const INTERNAL_SERVICES: &str = "proffer/api/v1/internal.proto";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let files = generate_files(&proto_directory())?;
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

fn proto_directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../proto")
}

/// Generates the files and returns their contents by name.
fn generate_files(root: &Path) -> Result<BTreeMap<String, Vec<u8>>, Box<dyn std::error::Error>> {
    let directory = tempfile::tempdir()?;
    generate(root, directory.path())?;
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
    use super::*;

    /// Returns the names of the generated files that differ from the checked-in ones.
    fn changed(generated: &BTreeMap<String, Vec<u8>>) -> Vec<String> {
        let checked_in = read(&checked_in_directory()).unwrap();
        let names: std::collections::BTreeSet<_> = generated.keys().chain(checked_in.keys()).collect();
        let changed = names
            .into_iter()
            .filter(|name| generated.get(*name) != checked_in.get(*name));
        changed.cloned().collect()
    }

    #[test]
    fn the_code_is_that_of_the_proto_files() {
        let changed = changed(&generate_files(&proto_directory()).unwrap());
        assert!(
            changed.is_empty(),
            "{changed:?} differ: `cargo run -p proffer-codegen` writes them anew"
        );
    }

    #[test]
    fn new_internal_fields_and_services_change_no_released_code() {
        let root = tempfile::tempdir().unwrap();
        let field = "optional bool added = 999;";
        let service = "import \"proffer/volumes/v1/volumes.proto\";
            service Volumes { rpc List(.proffer.volumes.v1.Query) returns (.proffer.volumes.v1.Query); }";
        let package = "syntax = \"proto2\"; package proffer.volumes.v1; message Query { optional string role = 1; }";
        let sources = FILES.iter().map(|file| {
            let text = fs::read_to_string(proto_directory().join(file)).unwrap();
            let text = ["Register", "Member", "Introduction"].iter().fold(text, |text, name| {
                text.replace(&format!("\nmessage {name} {{"), &format!("\nmessage {name} {{ {field}"))
            });
            (*file, text + if *file == INTERNAL_SERVICES { service } else { "" })
        });
        for (file, text) in sources.chain([("proffer/volumes/v1/volumes.proto", package.to_owned())]) {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let generated = generate_files(root.path()).unwrap();
        let mut modules = changed(&generated);
        modules.retain(|name| name.starts_with("mesos.") || name.starts_with("proffer."));
        let internal = ["api.v1.internal", "link.v1", "raft.v1", "registry.v1", "volumes.v1"];
        assert_eq!(modules, internal.map(|name| format!("proffer.{name}.rs")));
        let compiled = String::from_utf8_lossy(&generated["compiled_types.rs"]);
        assert!(compiled.contains("crate::internal::proffer::volumes::v1::Query,"));
    }
}
