//! The Mesos-compatible `/state` endpoint.
//!
//! The endpoint returns the master, its agents and its frameworks in one object. Mesos calls agents "slaves". The large
//! lists are encoded lazily by a `JsonPlanner`.

use std::collections::BTreeMap;

use proffer_master_core::view::{List, View};
use proffer_proto::json;
use proffer_proto::v1::master::call::Type;
use proffer_proto::v1::master::response::get_agents::Agent;
use proffer_proto::v1::{Flag, MasterInfo};
use serde::Serialize;
use serde_json::json;

use super::Context;
use super::agents::{self, AgentJson};
use super::frameworks::Frameworks;
use super::query::{IdFilter, PageResult};
use crate::transport::MasterDescription;
use crate::view::{JsonPlanner, LazyList, agent_encoder};

pub(super) async fn page(context: Context) -> PageResult {
    let mut description = context.description.clone();
    let has_flags = context.permit(Type::GetFlags).is_ok();
    if !has_flags {
        description.settings = [].into();
    }
    let page = move |view: &View| {
        let info = view.master_info().cloned().unwrap_or_default();
        let planner = JsonPlanner::default();
        planner.write(&Page::of(&planner, &description, &info, view))
    };
    Ok(context.page(("/state", has_flags), page).await?)
}

#[derive(Serialize)]
struct Page<'a> {
    version: &'a str,
    start_time: f64,
    elected_time: Option<f64>,
    id: &'a str,
    pid: &'a str,
    hostname: &'a str,
    capabilities: Vec<&'a str>,
    activated_slaves: usize,
    deactivated_slaves: usize,
    unreachable_slaves: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    domain: Option<&'a proffer_proto::v1::DomainInfo>,
    leader: &'a str,
    leader_info: serde_json::Value,
    cluster: &'a str,
    flags: BTreeMap<&'a str, &'a str>,
    slaves: LazyList<'a>,
    recovered_slaves: LazyList<'a>,
    #[serde(flatten)]
    frameworks: Frameworks<'a>,
    /// Always empty, but tools expect the field.
    orphan_tasks: [(); 0],
}

impl<'a> Page<'a> {
    fn of(
        planner: &'a JsonPlanner,
        description: &'a MasterDescription,
        master: &'a MasterInfo,
        view: &'a View,
    ) -> Self {
        let (activated_slaves, deactivated_slaves, unreachable_slaves) = agents::counts(view);
        let registered = agent_encoder(|agent: &Agent, out| json::append(&AgentJson(agent), out));
        let flag = |flag: &'a Flag| (flag.name.as_str(), flag.value());
        Page {
            version: proffer_settings::version::NUMBER,
            start_time: description.started,
            elected_time: Some(view.elected().as_secs_f64()),
            id: &master.id,
            pid: master.pid(),
            hostname: master.hostname(),
            capabilities: master
                .capabilities
                .iter()
                .map(|capability| capability.r#type().as_str_name())
                .collect(),
            activated_slaves,
            deactivated_slaves,
            unreachable_slaves,
            domain: master.domain.as_ref(),
            leader: master.pid(),
            leader_info: json!({
                "id": master.id,
                "pid": master.pid(),
                "port": master.port,
                "hostname": master.hostname(),
            }),
            cluster: &description.cluster,
            flags: description.settings.iter().map(flag).collect(),
            slaves: planner.list(view.entries(List::Agents), &registered),
            recovered_slaves: planner.list(view.entries(List::RecoveredAgents), &agents::recovered()),
            frameworks: Frameworks::of(planner, view, &IdFilter(None)),
            orphan_tasks: [],
        }
    }
}
