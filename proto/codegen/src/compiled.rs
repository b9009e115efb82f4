//! The messages whose encoding `proffer-proto` compiles for other crates.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use prost_types::FileDescriptorSet;

use crate::names::rust_path;

/// Beside those that gRPC services take and give.
const OTHERS: [&str; 17] = [
    ".mesos.v1.AgentInfo",
    ".mesos.v1.Resource",
    ".mesos.v1.master.Event.Subscribed",
    ".mesos.v1.master.Response.GetExecutors.Executor",
    ".proffer.access.v1.Access",
    ".proffer.access.v1.Principal",
    ".proffer.link.v1.Access",
    ".proffer.registry.v1.Agent",
    ".proffer.registry.v1.Completed",
    ".proffer.registry.v1.Framework",
    ".proffer.registry.v1.Gone",
    ".proffer.registry.v1.Maintenance",
    ".proffer.registry.v1.Member",
    ".proffer.registry.v1.Quota",
    ".proffer.registry.v1.Registry",
    ".proffer.registry.v1.SpentToken",
    ".proffer.registry.v1.Weight",
];

/// The call of the macro that lists them.
pub(crate) fn types(descriptors: &FileDescriptorSet) -> String {
    let services = descriptors.file.iter().flat_map(|file| &file.service);
    let methods = services.flat_map(|service| &service.method);
    let names: BTreeSet<&str> = methods
        .flat_map(|method| [method.input_type(), method.output_type()])
        .chain(OTHERS)
        .collect();
    let mut text = String::from("compiled! {\n");
    for name in names {
        // The package of the services is only compiled with this feature.
        if name.starts_with(".proffer.api.") {
            text.push_str("    #[cfg(feature = \"grpc\")]\n");
        }
        writeln!(text, "    {},", rust_path(name)).expect("writing to a string");
    }
    text.push_str("}\n");
    text
}
