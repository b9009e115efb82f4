//! The internal protocols and the stored registry, for Proffer's own programs.
//!
//! This module is not released API: any release may add fields, cases and calls to its Rust types. The wire and stored
//! formats stay compatible.

#[cfg(feature = "grpc")]
pub use proffer::api::v1 as api;
pub use proffer::{link::v1 as link, raft::v1 as raft, registry::v1 as registry, tasks::v1 as tasks};

pub mod results;
pub mod task_search;

// Generated code names other packages by relative paths.
use crate::mesos;

#[allow(missing_docs, deprecated, clippy::all)]
pub mod proffer {
    use crate::proffer::access;

    pub mod link {
        pub mod v1 {
            include!("generated/proffer.link.v1.rs");
        }
    }
    pub mod raft {
        pub mod v1 {
            include!("generated/proffer.raft.v1.rs");
        }
    }
    pub mod registry {
        pub mod v1 {
            include!("generated/proffer.registry.v1.rs");
        }
    }
    pub mod tasks {
        pub mod v1 {
            include!("generated/proffer.tasks.v1.rs");
        }
    }
    #[cfg(feature = "grpc")]
    pub mod api {
        pub mod v1 {
            include!("generated/proffer.api.v1.internal.rs");
        }
    }
}
