//! The master's network interface: gRPC services, HTTP APIs and the web UI on one port. Handlers only decode, enqueue
//! and encode.
//!
//! Decisions are made by the master's state machine, which runs on its own thread; a `Handle` sends requests to it.

mod access;
mod agent_history;
mod agent_link;
mod agent_tokens;
mod audit;
mod authentication;
mod backups;
mod batched_calls;
mod caller_activity;
mod certificates;
mod client_certificate;
mod cluster_id;
mod encoded_stream;
mod error_responses;
mod forming;
mod held_calls;
mod http;
mod joining;
mod keys;
mod large_grpc_responses;
mod listener;
mod masters;
mod membership;
mod mesos_paths;
mod operator;
mod operator_http;
mod plaintext;
mod principals;
mod quotas;
mod raft;
mod revocation;
mod scheduler;
mod scoped_tokens;
mod state_store;
mod status;
mod tasks;
mod tls;
mod ui;
mod write_coalescing;

use std::sync::Arc;

use axum::Router;
use proffer_identity::Authority;
use proffer_pages::external_links::PageLink;
use proffer_proto::api::access_server::AccessServer;
use proffer_proto::api::backups_server::BackupsServer;
use proffer_proto::api::joining_server::JoiningServer;
use proffer_proto::api::keys_server::KeysServer;
use proffer_proto::api::masters_server::MastersServer;
use proffer_proto::api::operator_server::OperatorServer;
use proffer_proto::api::scheduler_server::SchedulerServer;
use proffer_proto::api::state_server::StateServer;
use proffer_proto::internal::api::agent_link_server::AgentLinkServer;
use proffer_proto::internal::api::audit_server::AuditServer;
use proffer_proto::internal::api::certificates_server::CertificatesServer;
use proffer_proto::internal::api::membership_server::MembershipServer;
use proffer_proto::internal::api::principals_server::PrincipalsServer;
use proffer_proto::internal::api::quotas_server::QuotasServer;
use proffer_proto::internal::api::raft_server::RaftServer;
use proffer_proto::internal::api::scoped_tokens_server::ScopedTokensServer;
use proffer_proto::internal::api::tasks_server::TasksServer;
use proffer_proto::limits::LINK_MESSAGE_BYTES_MAX;
use proffer_proto::v1::Flag;
use tonic::service::Routes;
use tonic::service::interceptor::InterceptedService;

pub use self::raft::InitialMembers;
pub use forming::forming;
pub use listener::{ListenerConfig, serve};
pub use mesos_paths::with_aliases;
pub use tls::Certificates;
pub use write_coalescing::CoalescingStream;

use crate::access::audit::Audit;
use crate::access::key_rotation::Rotation;
use crate::access::login_codes::LoginCodes;
use crate::access::unauthenticated::UnauthenticatedCallers;
use crate::access::unauthenticated_warning;
use crate::config::PlainHttp;
use crate::driver::Handle;
use crate::formation::RivalGroup;
use crate::peers::{Dial, Incoming};
use proffer_http::internal::stream_queue::QueueLimits;

/// The metadata key of a scheduler's stream id, in responses and calls.
pub const STREAM_ID: &str = "mesos-stream-id";

/// The largest call of a scheduler or an operator.
const CALL_BYTES_MAX: usize = 16 << 20;
/// The largest join request, which is read before its sender is authenticated.
const JOIN_BYTES_MAX: usize = 16 << 10;
/// The largest report of a request at a scheduler's control port.
const AUDIT_BYTES_MAX: usize = 32 << 10;
/// The largest heartbeat of a scheduler.
const HEARTBEAT_BYTES_MAX: usize = 16 << 10;
/// The largest envelope (batch of raft messages) from another master. An envelope holds at least one log entry, however
/// large.
const ENVELOPE_BYTES_MAX: usize = 64 << 20;

/// Static information about this master.
#[derive(Debug, Clone)]
pub struct MasterDescription {
    /// The version with the commit.
    pub version: &'static str,
    pub cluster: String,
    /// The advertised address.
    pub advertise: String,
    /// The effective settings, for display.
    pub settings: Arc<[Flag]>,
    /// True if the web UI cannot change the cluster.
    pub ui_read_only: bool,
    /// External links in the web UI.
    pub page_links: Arc<[PageLink]>,
    /// The principals whose schedulers get only the fields of Mesos in JSON.
    pub strict_json: Arc<[String]>,
    /// The start time, in seconds since the Unix epoch.
    pub started: f64,
}

/// The authentication and audit configuration.
#[derive(Debug, Clone)]
pub struct Security {
    /// The cluster key, if this master has it.
    pub authority: Option<Arc<Authority>>,
    /// The key rotation state.
    pub rotation: Option<Arc<Rotation>>,
    pub audit: Audit,
    /// The clients that may connect without TLS.
    pub plaintext: Option<PlainHttp>,
    /// The login codes of the web UI.
    pub codes: LoginCodes,
    pub rival_group: RivalGroup,
}

/// Returns all routes of a master that belongs to a cluster.
pub fn router(
    handle: Handle,
    incoming: Incoming,
    initial_members: InitialMembers,
    description: MasterDescription,
    limits: QueueLimits,
    dial: Dial,
    security: Security,
) -> Router {
    let Security {
        authority,
        rotation,
        audit,
        plaintext,
        codes,
        rival_group,
    } = security;
    let scheduler = SchedulerServer::new(scheduler::Service::new(handle.clone(), limits));
    let me = incoming.me().clone();
    let context = operator_http::Context::new(handle.clone(), me.clone(), description.clone(), rotation.clone());
    let forwarding = operator_http::forward::Forwarding::new(context.clone(), dial);
    let operator = OperatorServer::new(operator::Service {
        context: context.clone(),
    });
    let operator = operator.max_decoding_message_size(CALL_BYTES_MAX);
    let submit = large_grpc_responses::SubmitState {
        context: context.clone(),
        operator: operator.clone(),
    };
    let submit = axum::routing::post(large_grpc_responses::submit).with_state(submit);
    let cluster = cluster_id::Cluster::new(&me.cluster_id, &description.cluster);
    let link = agent_link::Service::new(
        handle.clone(),
        me.address.clone(),
        limits,
        context.histories.clone(),
        context.membership.clone(),
    );
    let link = AgentLinkServer::new(link);
    let membership = MembershipServer::new(context.membership.clone()).max_decoding_message_size(HEARTBEAT_BYTES_MAX);
    let tasks = TasksServer::new(tasks::Service {
        context: context.clone(),
    });
    let principals = PrincipalsServer::new(principals::Service {
        context: context.clone(),
    });
    let state = StateServer::new(state_store::Service {
        handle: handle.clone(),
        limits,
        authority: authority.clone(),
    });
    let backups = BackupsServer::new(backups::Service {
        handle: handle.clone(),
        me: me.clone(),
    });
    let masters = MastersServer::new(masters::Service { handle: handle.clone() });
    let unauthenticated_callers = UnauthenticatedCallers::default();
    tokio::spawn(unauthenticated_warning::warn_periodically(
        handle.clone(),
        unauthenticated_callers.clone(),
    ));
    let agents = agent_tokens::AgentTokens::new(context.clone(), authority.clone());
    let access = AccessServer::new(access::Service {
        handle: handle.clone(),
        unauthenticated_callers: unauthenticated_callers.clone(),
        authority: authority.clone(),
        agents: agents.clone(),
        codes: codes.clone(),
    });
    let scoped_tokens = ScopedTokensServer::new(scoped_tokens::Service {
        handle: handle.clone(),
        agents: agents.clone(),
    });
    tokio::spawn(audit.clone().report_excess_periodically(handle.clone()));
    let authentication = authentication::Authentication {
        handle: handle.clone(),
        authority: authority.clone(),
        unauthenticated_callers,
        audit,
        plaintext: plaintext::PlaintextPolicy {
            setting: plaintext,
            has_tls: authority.is_some(),
        },
    };
    let login = ui::login::router(handle.clone(), authority.clone(), codes);
    let certificates = CertificatesServer::new(certificates::Service {
        handle: handle.clone(),
        authority: authority.clone(),
    });
    let joining = JoiningServer::new(joining::Service {
        handle: handle.clone(),
        authority,
    });
    let keys = KeysServer::new(keys::Service {
        handle: handle.clone(),
        rotation,
    });
    let raft = RaftServer::new(raft::Service {
        handle: handle.clone(),
        incoming,
        initial_members,
        rival_group,
    });
    let self_checked = |request: tonic::Request<()>| {
        revocation::mark_self_checked(request.extensions());
        Ok(request)
    };
    let scheduler = scheduler.max_decoding_message_size(CALL_BYTES_MAX);
    Routes::new(InterceptedService::new(scheduler, self_checked))
        .add_service(operator)
        .add_service(link.max_decoding_message_size(LINK_MESSAGE_BYTES_MAX))
        .add_service(tasks)
        .add_service(QuotasServer::new(quotas::Service { handle: handle.clone() }))
        .add_service(principals)
        .add_service(InterceptedService::new(state, self_checked))
        .add_service(masters)
        .add_service(InterceptedService::new(membership, self_checked))
        .add_service(backups)
        .add_service(InterceptedService::new(access, self_checked))
        .add_service(scoped_tokens)
        .add_service(AuditServer::new(audit::Service).max_decoding_message_size(AUDIT_BYTES_MAX))
        .add_service(joining.max_decoding_message_size(JOIN_BYTES_MAX))
        .add_service(InterceptedService::new(keys, self_checked))
        .add_service(certificates.max_decoding_message_size(JOIN_BYTES_MAX))
        .add_service(raft.max_decoding_message_size(ENVELOPE_BYTES_MAX))
        .into_axum_router()
        .layer(axum::middleware::map_response(encoded_stream::install_body))
        .route(large_grpc_responses::PATH, submit)
        .merge(http::router(
            handle.clone(),
            me.address.clone(),
            limits,
            context.description.strict_json.clone(),
        ))
        .merge(operator_http::router(context.clone(), forwarding.clone()))
        .merge(ui::router(context, forwarding, agents))
        .merge(login)
        .fallback(error_responses::unknown)
        .layer(axum::middleware::from_fn_with_state(
            held_calls::HeldCalls::start(handle.watch_leader()),
            held_calls::hold,
        ))
        .layer(axum::middleware::from_fn_with_state(
            handle.clone(),
            caller_activity::record,
        ))
        .layer(axum::middleware::from_fn_with_state(
            Some(handle),
            client_certificate::guard,
        ))
        .layer(axum::middleware::from_fn_with_state(cluster, cluster_id::guard))
        // The outermost layer, so that it runs first.
        .layer(axum::middleware::from_fn_with_state(
            authentication,
            authentication::authenticate_request,
        ))
}
