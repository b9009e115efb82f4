//! Generates the list of messages that implement `Compiled`. Their encoding and decoding code is instantiated once, in
//! `proffer-proto`, instead of in every crate that uses them.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use prost_types::FileDescriptorSet;

use crate::names::rust_path;

/// Messages to include besides the requests and responses of gRPC services.
const EXTRA_MESSAGES: [&str; 17] = [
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

/// Returns the `compiled!` invocation that lists the messages.
pub(crate) fn types(descriptors: &FileDescriptorSet) -> String {
    let services = descriptors.file.iter().flat_map(|file| &file.service);
    let methods = services.flat_map(|service| &service.method);
    let names: BTreeSet<&str> = methods
        .flat_map(|method| [method.input_type(), method.output_type()])
        .chain(EXTRA_MESSAGES)
        .collect();
    let mut text = String::from("compiled! {\n");
    for name in names {
        // The package of the gRPC services is compiled only with the feature `grpc`.
        if name.starts_with(".proffer.api.") {
            text.push_str("    #[cfg(feature = \"grpc\")]\n");
        }
        writeln!(text, "    {},", rust_path(name)).expect("writing to a string");
    }
    text.push_str("}\n");
    text
}
