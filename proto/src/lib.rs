//! Proffer's protocol: the messages of the v1 API and of the internal protocols, typed ids, exact resource arithmetic, the JSON
//! mapping and RecordIO framing.
//!
//! The feature `grpc` (default) adds the gRPC services. Without it this crate does not depend on tokio, so the master's
//! state machine can use the crate and stay free of tokio.

#![warn(missing_docs)]

pub mod abridge;
pub mod agent_rights;
pub mod backup_file;
#[cfg(feature = "grpc")]
pub mod codec;
pub mod compiled;
pub mod demand;
mod deprecated;
pub mod domain;
pub mod exit;
pub mod expansion;
pub mod ids;
#[cfg(test)]
#[path = "../../tests/imports.rs"]
mod imports;
#[doc(hidden)]
pub mod internal;
pub mod json;
pub mod lifecycle;
pub mod limits;
pub mod metadata;
pub mod networks;
pub mod output_labels;
pub mod permissions;
pub mod recordio;
pub mod redact;
pub mod rejection;
pub mod required;
pub mod resources;
pub mod results;
pub mod roles;
pub mod secrets;
pub mod states;
pub mod task_labels;
mod wire_format;

/// The messages of the v1 API, by their packages.
#[allow(missing_docs, deprecated, clippy::all)]
pub mod mesos {
    pub mod v1 {
        include!("generated/mesos.v1.rs");
        pub mod scheduler {
            include!("generated/mesos.v1.scheduler.rs");
        }
        pub mod executor {
            include!("generated/mesos.v1.executor.rs");
        }
        pub mod allocator {
            include!("generated/mesos.v1.allocator.rs");
        }
        pub mod maintenance {
            include!("generated/mesos.v1.maintenance.rs");
        }
        pub mod quota {
            include!("generated/mesos.v1.quota.rs");
        }
        pub mod master {
            include!("generated/mesos.v1.master.rs");
        }
        pub mod agent {
            include!("generated/mesos.v1.agent.rs");
        }
    }
}

/// The messages and services that are Proffer's own, by their packages.
// The files in `frozen` are the code that was released for the internal protocols. They are never generated again.
#[allow(missing_docs, deprecated, clippy::all)]
pub mod proffer {
    pub mod access {
        pub mod v1 {
            include!("generated/proffer.access.v1.rs");
        }
    }
    #[deprecated(note = "an internal protocol; this copy gets no new fields")]
    pub mod link {
        pub mod v1 {
            include!("frozen/proffer.link.v1.rs");
        }
    }
    #[deprecated(note = "an internal protocol; this copy gets no new fields")]
    pub mod raft {
        pub mod v1 {
            include!("frozen/proffer.raft.v1.rs");
        }
    }
    #[deprecated(note = "an internal protocol; this copy gets no new fields")]
    pub mod registry {
        pub mod v1 {
            include!("frozen/proffer.registry.v1.rs");
        }
    }
    pub mod state {
        pub mod v1 {
            include!("generated/proffer.state.v1.rs");
        }
    }
    pub mod calls {
        pub mod v1 {
            include!("generated/proffer.calls.v1.rs");
        }
    }
    pub mod masters {
        pub mod v1 {
            include!("generated/proffer.masters.v1.rs");
        }
    }
    #[cfg(feature = "grpc")]
    pub mod api {
        pub mod v1 {
            include!("generated/proffer.api.v1.rs");
            include!("frozen/proffer.api.v1.rs");
        }
    }
}

pub use deprecated::{causes, settings, utc, whole_file};
pub use rejection::Rejection;

/// The descriptors of every message and service, an encoded `google.protobuf.FileDescriptorSet`.
pub const DESCRIPTORS: &[u8] = include_bytes!("generated/descriptors.bin");

pub use mesos::v1;
pub use proffer::{access::v1 as access, calls::v1 as calls, masters::v1 as masters, state::v1 as state};
#[allow(deprecated)]
pub use proffer::{link::v1 as link, raft::v1 as raft, registry::v1 as registry};

#[cfg(feature = "grpc")]
pub use proffer::api::v1 as api;
