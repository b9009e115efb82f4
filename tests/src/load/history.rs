//! The finished tasks of a simulated agent.

use proffer_proto::internal::task_search::PageBuilder;
use proffer_proto::internal::tasks::record::Sandbox;
use proffer_proto::internal::tasks::{AgentRequest, AgentResponse, Record, agent_request};
use proffer_proto::resources::Resources;
use proffer_proto::v1;
use prost::Message as _;

/// The number of consecutive tasks that belong to one service.
pub const TASKS_PER_WORKLOAD: usize = 50;

/// Returns the record of a fleet's finished task. Tasks finish in the order of their numbers. Their roles are `a` and
/// `b` in turn.
pub fn finished_task(number: usize) -> Record {
    let (service, role) = (
        format!("service-{}", number / TASKS_PER_WORKLOAD),
        ["a", "b"][number % 2],
    );
    let task_id = v1::TaskId::from(&*format!("{service}.{number}.0123456789ab"));
    let container = uuid::Uuid::from_u128(number as u128).to_string();
    let status = v1::TaskStatus {
        task_id: task_id.clone(),
        state: v1::TaskState::TaskFailed.into(),
        message: Some("exited with code 1".to_owned()),
        container_status: Some(v1::ContainerStatus {
            container_id: Some(container.as_str().into()),
            ..Default::default()
        }),
        ..Default::default()
    };
    let labels = vec![v1::Label {
        key: "service".to_owned(),
        value: Some(service.clone()),
    }];
    let resources = Resources::parse("cpus:0.1;mem:32").unwrap_or_default();
    let ended_us = 1_700_000_000_000_000 + number as i64 * 1000;
    Record {
        task: v1::Task {
            name: service,
            task_id,
            framework_id: "removed-framework".into(),
            state: status.state,
            statuses: vec![status],
            resources: resources.allocate(role).to_wire(),
            labels: Some(v1::Labels { labels }),
            ..Default::default()
        },
        role: Some(role.to_owned()),
        started_us: Some(ended_us - 1_000_000),
        ended_us: Some(ended_us),
        sandbox: Some(Sandbox::Available.into()),
        ..Record::default()
    }
}

/// The encoded records of one agent.
#[derive(Debug, Default)]
pub(super) struct History(Vec<(i64, Vec<u8>)>);

impl History {
    pub(super) fn new(numbers: impl DoubleEndedIterator<Item = usize>) -> Self {
        let records = numbers.rev().map(finished_task);
        Self(
            records
                .map(|record| (record.ended_us(), record.encode_to_vec()))
                .collect(),
        )
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn respond(&self, request: AgentRequest) -> AgentResponse {
        let mut response = AgentResponse {
            id: request.id,
            ..AgentResponse::default()
        };
        if let Some(agent_request::Body::Search(search)) = request.body {
            let (mut page, prefilter) = (PageBuilder::new(search.query.clone()), search.query.prefilter());
            for (ended_us, encoded) in &self.0 {
                if page.may_include(*ended_us)
                    && prefilter(encoded)
                    && let Ok(record) = Record::decode(&**encoded)
                    && search.scope.includes(record.role.as_deref(), None)
                {
                    page.add(record);
                }
            }
            let (records, next_page) = page.finish();
            (response.records, response.has_more) = (records, Some(next_page.is_some()));
        }
        response
    }
}
