//! The internal protocols and the stored registry, for Proffer's own programs.
//!
//! This module is not released API: any release may add fields, cases and calls to its Rust types. The wire and stored
//! formats stay compatible.

#[cfg(feature = "grpc")]
pub use proffer::api::v1 as api;
pub use proffer::certificates::v1 as certificates;
pub use proffer::membership::v1 as membership;
pub use proffer::principals::v1 as principals;
pub use proffer::security::v1 as security;
pub use proffer::{
    link::v1 as link, quota::v1 as quota, raft::v1 as raft, registry::v1 as registry, tasks::v1 as tasks,
};

pub mod address;
pub mod audit_object;
pub mod checks;
pub mod default_variables;
pub mod pattern_cost;
pub mod private_ports;
pub mod restore;
pub mod results;
pub mod revocation;
pub mod schedulers;
pub mod secret_template;
pub mod shares;
pub mod task_bounds;
pub mod task_privileges;
pub mod task_search;
pub mod workload_secrets;

// Generated code names other packages by relative paths.
use crate::mesos;

#[allow(missing_docs, deprecated, clippy::all)]
pub mod proffer {
    use crate::proffer::access;

    pub mod certificates {
        pub mod v1 {
            include!("generated/proffer.certificates.v1.rs");
        }
    }
    pub mod link {
        pub mod v1 {
            include!("generated/proffer.link.v1.rs");
        }
    }
    pub mod membership {
        pub mod v1 {
            include!("generated/proffer.membership.v1.rs");
        }
    }
    pub mod quota {
        pub mod v1 {
            include!("generated/proffer.quota.v1.rs");
        }
    }
    pub mod principals {
        pub mod v1 {
            include!("generated/proffer.principals.v1.rs");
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
    pub mod security {
        pub mod v1 {
            include!("generated/proffer.security.v1.rs");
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
