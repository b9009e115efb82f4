//! The model frameworks. Each keeps a queue of jobs, declares it, and launches jobs in queue order. A job that loses a
//! task is stopped and queued again.

use std::collections::{BTreeMap, BTreeSet};

use proffer_master_core::StreamId;
use proffer_proto::demand::{self, REQUESTS_MAX};
use proffer_proto::v1::framework_info::{Capability, capability};
use proffer_proto::v1::scheduler::{self, Call, call};
use proffer_proto::v1::{self, TaskState, offer::operation};

use super::wire::{self, Unused};
use super::{Context, Event};
use crate::history::{OPEN, Wait};
use crate::scenario::FrameworkKind;

/// The number of ACCEPT gangs that a framework submits at a time, which is the master's limit.
const WAITING_GANGS_MAX: usize = 64;
const GANG_WAIT_MS: u64 = 3_600_000;

/// A launch of a job.
struct Attempt {
    number: u32,
    /// The tasks that are not known to be terminal.
    tasks: BTreeSet<v1::TaskId>,
    is_running: bool,
}

/// An offer that is being answered.
struct OpenOffer {
    offer: v1::Offer,
    unused: Unused,
    tasks: Vec<v1::TaskInfo>,
    is_used_by_gang: bool,
}

pub(super) struct Framework {
    kind: FrameworkKind,
    id: Option<v1::FrameworkId>,
    pub(super) stream: Option<StreamId>,
    is_subscribed: bool,
    is_declaration_due: bool,
    /// True if the master knows only the start of the queue.
    is_truncated: bool,
    queue: BTreeSet<usize>,
    attempts: BTreeMap<usize, Attempt>,
    attempts_made: u32,
    /// The remaining tasks of failed attempts. Their kills are repeated, because an outage can lose them.
    obsolete: BTreeSet<v1::TaskId>,
}

impl Framework {
    pub(super) fn new(kind: FrameworkKind) -> Self {
        Framework {
            kind,
            id: None,
            stream: None,
            is_subscribed: false,
            is_declaration_due: false,
            is_truncated: false,
            queue: BTreeSet::new(),
            attempts: BTreeMap::new(),
            attempts_made: 0,
            obsolete: BTreeSet::new(),
        }
    }

    fn roles(&self, context: &Context<'_>) -> BTreeSet<String> {
        let own = context.scenario.jobs.iter().filter(|job| job.framework == self.kind);
        own.map(|job| job.role.clone()).collect()
    }

    pub(super) fn subscribe(&mut self, context: &Context<'_>, stream: StreamId) -> Call {
        self.stream = Some(stream);
        let capabilities = [capability::Type::MultiRole, capability::Type::PartitionAware];
        let capabilities = capabilities.map(|kind| Capability {
            r#type: Some(kind.into()),
        });
        let roles: Vec<String> = self.roles(context).into_iter().collect();
        let framework_info = v1::FrameworkInfo {
            id: self.id.clone(),
            user: "user".to_owned(),
            name: format!("{:?}", self.kind),
            roles: roles.clone(),
            failover_timeout: Some(3600.0),
            capabilities: capabilities.to_vec(),
            ..v1::FrameworkInfo::default()
        };
        Call {
            framework_id: self.id.clone(),
            r#type: Some(call::Type::Subscribe.into()),
            subscribe: Some(Box::new(call::Subscribe {
                framework_info,
                suppressed_roles: roles,
                ..call::Subscribe::default()
            })),
            ..Call::default()
        }
    }

    /// Loses the master, and queues the launches again that reached no agent, as reconciliation would.
    pub(super) fn disconnect(&mut self, context: &mut Context<'_>, is_on_agent: impl Fn(&v1::TaskId) -> bool) {
        (self.stream, self.is_subscribed) = (None, false);
        let is_lost = |_: &usize, attempt: &mut Attempt| !attempt.tasks.iter().any(&is_on_agent);
        let lost: Vec<usize> = self.attempts.extract_if(.., is_lost).map(|(job, _)| job).collect();
        for job in lost {
            self.enqueue(context, job);
        }
    }

    pub(super) fn enqueue(&mut self, context: &mut Context<'_>, job: usize) {
        self.queue.insert(job);
        context.open_waits.entry(job).or_insert_with(|| {
            let period = context.now..OPEN;
            context.history.waits.push(Wait { job, period });
            context.history.waits.len() - 1
        });
        self.schedule_declaration(context);
    }

    fn schedule_declaration(&mut self, context: &mut Context<'_>) {
        if !std::mem::replace(&mut self.is_declaration_due, true) {
            context.events.add(context.now, Event::Declare(self.kind));
        }
    }

    pub(super) fn declare(&mut self, context: &mut Context<'_>) {
        self.is_declaration_due = false;
        if !self.is_subscribed {
            return;
        }
        if self.kind == FrameworkKind::AcceptGangs {
            return self.submit_gangs(context);
        }
        let jobs = &context.scenario.jobs;
        let waiting: BTreeSet<&String> = self.queue.iter().map(|job| &jobs[*job].role).collect();
        let (wanted, idle): (Vec<String>, _) = self.roles(context).into_iter().partition(|role| waiting.contains(role));
        if !idle.is_empty() {
            let suppress = Some(call::Suppress { roles: idle });
            self.call(context, call::Type::Suppress, |call| call.suppress = suppress);
        }
        if self.kind != FrameworkKind::Undeclared {
            let requests = self.requests(context);
            self.is_truncated = requests.len() == REQUESTS_MAX;
            let request = Some(call::Request { requests });
            self.call(context, call::Type::Request, |call| call.request = request);
        }
        if !wanted.is_empty() {
            let revive = Some(call::Revive { roles: wanted });
            self.call(context, call::Type::Revive, |call| call.revive = revive);
        }
    }

    fn declare_workloads(&self, context: &mut Context<'_>) {
        if self.kind.declares_workloads() {
            let own = context
                .scenario
                .jobs
                .iter()
                .enumerate()
                .filter(|(_, job)| job.framework == self.kind);
            let requests = own.map(|(index, job)| wire::workload_declaration(index, job)).collect();
            self.call(context, call::Type::Request, |call| {
                call.request = Some(call::Request { requests })
            });
        }
    }

    pub(super) fn restart(&self, context: &mut Context<'_>, job: usize) {
        for task in self.attempts.get(&job).into_iter().flat_map(|attempt| &attempt.tasks) {
            self.kill(context, task.clone());
        }
    }

    pub(super) fn repeat_kills(&self, context: &mut Context<'_>) {
        for task in &self.obsolete {
            self.kill(context, task.clone());
        }
    }

    fn requests(&self, context: &Context<'_>) -> Vec<v1::Request> {
        let mut requests: Vec<v1::Request> = Vec::new();
        let mut arrays = BTreeMap::<u32, usize>::new();
        for index in &self.queue {
            let job = &context.scenario.jobs[*index];
            if let Some(position) = job.array.and_then(|array| arrays.get(&array)) {
                requests[*position].count = Some(requests[*position].count() + 1);
            } else if requests.len() < REQUESTS_MAX {
                arrays.extend(job.array.map(|array| (array, requests.len())));
                requests.push(wire::request(*index, job));
            }
        }
        requests
    }

    fn submit_gangs(&mut self, context: &mut Context<'_>) {
        while self.attempts.values().filter(|attempt| !attempt.is_running).count() < WAITING_GANGS_MAX
            && let Some(job) = self.queue.first().copied()
        {
            let anywhere = vec![v1::AgentId::default(); context.scenario.jobs[job].members as usize];
            let mut gang = self.gang(context, job, anywhere);
            gang.max_wait = Some(wire::duration(GANG_WAIT_MS));
            self.accept(context, Vec::new(), |accept| accept.gang = Some(gang));
        }
    }

    pub(super) fn handle(&mut self, context: &mut Context<'_>, event: scheduler::Event) {
        if let Some(subscribed) = event.subscribed {
            (self.id, self.is_subscribed) = (Some(subscribed.framework_id), true);
            self.declare_workloads(context);
            self.repeat_kills(context);
            self.schedule_declaration(context);
        } else if let Some(offers) = event.offers {
            self.answer_all(context, offers.offers);
        } else if let Some(update) = event.update {
            self.update(context, update.status);
        }
    }

    /// Answers the dedicated offers by request, and then the ordinary offers by role.
    fn answer_all(&mut self, context: &mut Context<'_>, offers: Vec<v1::Offer>) {
        let mut groups = BTreeMap::<_, Vec<OpenOffer>>::new();
        for offer in offers {
            let role = offer.allocation_info.as_ref().and_then(|info| info.role.clone());
            let request = demand::offered_request(&offer).map(str::to_owned);
            let key = (request.is_none(), role.expect("a role"), request);
            groups.entry(key).or_default().push(OpenOffer {
                unused: Unused::of(&offer),
                offer,
                tasks: Vec::new(),
                is_used_by_gang: false,
            });
        }
        let queued = self.queue.len();
        for ((_, role, request), mut offers) in groups {
            for index in self.queue.clone() {
                let job = &context.scenario.jobs[index];
                let fits = |open: &OpenOffer| open.unused.slots(job) > 0;
                let is_meant = || request.is_none() || request == wire::request_id(index, job);
                if job.role == role && offers.iter().any(fits) && is_meant() {
                    self.place(context, index, &mut offers);
                }
            }
            for open in offers.into_iter().filter(|open| !open.is_used_by_gang) {
                self.answer(context, open);
            }
        }
        // The master subtracts a labelled launch from its request.
        let is_counted = !matches!(self.kind, FrameworkKind::Shapes | FrameworkKind::Undeclared);
        if self.queue.len() < queued && (!is_counted || self.is_truncated || self.queue.is_empty()) {
            self.schedule_declaration(context);
        }
    }

    /// Places a job by first fit, if all of its members fit. A gang is launched at once, on offers of its own.
    fn place(&mut self, context: &mut Context<'_>, index: usize, offers: &mut [OpenOffer]) {
        let job = &context.scenario.jobs[index];
        let is_usable = |open: &&mut OpenOffer| !open.is_used_by_gang && open.unused.slots(job) > 0;
        let mut usable = offers.iter_mut().filter(is_usable);
        if job.members == 1 {
            if let Some(open) = usable.next() {
                open.unused.take(job);
                let agents = vec![open.offer.agent_id.clone()];
                open.tasks.extend(self.begin_attempt(context, index, agents));
            }
            return;
        }
        let (mut chosen, mut agents) = (Vec::new(), Vec::new());
        for open in usable.filter(|open| open.tasks.is_empty()) {
            let count = (open.unused.slots(job) as usize).min(job.members as usize - agents.len());
            if count > 0 {
                agents.extend(vec![open.offer.agent_id.clone(); count]);
                chosen.push(open);
            }
        }
        if agents.len() == job.members as usize {
            chosen.iter_mut().for_each(|open| open.is_used_by_gang = true);
            let offer_ids = chosen.iter().map(|open| open.offer.id.clone()).collect();
            let gang = self.gang(context, index, agents);
            self.accept(context, offer_ids, |accept| accept.gang = Some(gang));
        }
    }

    fn answer(&self, context: &mut Context<'_>, open: OpenOffer) {
        let offer_ids = vec![open.offer.id.clone()];
        if open.tasks.is_empty() {
            let is_ordinary = demand::offered_request(&open.offer).is_none();
            let is_needless = is_ordinary && self.kind == FrameworkKind::Batch && context.scenario.skips_idle_time;
            let filters = is_needless.then_some(v1::Filters {
                refuse_seconds: Some(86_400.0),
            });
            let decline = Some(call::Decline { offer_ids, filters });
            return self.call(context, call::Type::Decline, |call| call.decline = decline);
        }
        let launch = v1::offer::Operation {
            r#type: Some(operation::Type::Launch.into()),
            launch: Some(operation::Launch { task_infos: open.tasks }),
            ..v1::offer::Operation::default()
        };
        self.accept(context, offer_ids, |accept| accept.operations = vec![launch]);
    }

    fn gang(&mut self, context: &Context<'_>, job: usize, agents: Vec<v1::AgentId>) -> call::accept::Gang {
        call::accept::Gang {
            members: self.begin_attempt(context, job, agents),
            id: format!("g{}", self.attempts_made),
            role: Some(context.scenario.jobs[job].role.clone()),
            ..call::accept::Gang::default()
        }
    }

    /// Takes a job from the queue, and returns its tasks.
    fn begin_attempt(&mut self, context: &Context<'_>, index: usize, agents: Vec<v1::AgentId>) -> Vec<v1::TaskInfo> {
        self.queue.remove(&index);
        self.attempts_made += 1;
        let (job, number) = (&context.scenario.jobs[index], self.attempts_made);
        let task = |(member, agent)| wire::task(index, job, wire::task_id(index, number, member), agent);
        let tasks: Vec<v1::TaskInfo> = (0..).zip(agents).map(task).collect();
        let attempt = Attempt {
            number,
            tasks: tasks.iter().map(|task| task.task_id.clone()).collect(),
            is_running: false,
        };
        self.attempts.insert(index, attempt);
        tasks
    }

    fn update(&mut self, context: &mut Context<'_>, status: v1::TaskStatus) {
        if let (Some(uuid), Some(agent_id)) = (status.uuid.clone(), status.agent_id.clone()) {
            let task_id = status.task_id.clone();
            let acknowledge = Some(call::Acknowledge {
                agent_id,
                task_id,
                uuid,
            });
            self.call(context, call::Type::Acknowledge, |call| call.acknowledge = acknowledge);
        }
        if status.state().is_terminal() {
            self.obsolete.remove(&status.task_id);
        }
        let (job, number) = wire::parse_task_id(&status.task_id);
        let Some(attempt) = self.attempts.get_mut(&job).filter(|attempt| attempt.number == number) else {
            return;
        };
        match status.state() {
            // Every second elastic worker ignores the notice, so that the master has to kill it.
            _ if demand::leave_by(&status).is_some() && job % 2 == 0 => self.kill(context, status.task_id),
            TaskState::TaskRunning => {
                attempt.is_running = true;
                if self.kind == FrameworkKind::AcceptGangs && !self.queue.is_empty() {
                    self.schedule_declaration(context);
                }
            }
            TaskState::TaskFinished => {
                attempt.tasks.remove(&status.task_id);
                if attempt.tasks.is_empty() {
                    self.attempts.remove(&job);
                    context.finished_jobs += 1;
                }
            }
            state if state.is_terminal() => {
                attempt.tasks.remove(&status.task_id);
                for task in std::mem::take(&mut attempt.tasks) {
                    self.obsolete.insert(task.clone());
                    self.kill(context, task);
                }
                self.attempts.remove(&job);
                if state == TaskState::TaskFailed {
                    context
                        .events
                        .add(context.now + context.scenario.jobs[job].backoff_ms, Event::Submit(job));
                } else {
                    self.enqueue(context, job);
                }
            }
            _ => {}
        }
    }

    fn kill(&self, context: &mut Context<'_>, task_id: v1::TaskId) {
        if !self.is_subscribed {
            return;
        }
        let kill = Some(call::Kill {
            task_id,
            ..call::Kill::default()
        });
        self.call(context, call::Type::Kill, |call| call.kill = kill);
    }

    fn accept(&self, context: &mut Context<'_>, offer_ids: Vec<v1::OfferId>, fill: impl FnOnce(&mut call::Accept)) {
        let mut accept = call::Accept {
            offer_ids,
            filters: Some(v1::Filters {
                refuse_seconds: Some(0.0),
            }),
            ..call::Accept::default()
        };
        fill(&mut accept);
        self.call(context, call::Type::Accept, |call| call.accept = Some(accept));
    }

    fn call(&self, context: &mut Context<'_>, kind: call::Type, fill: impl FnOnce(&mut Call)) {
        let Some(stream) = self.stream else { return };
        let mut call = Box::new(Call {
            framework_id: self.id.clone(),
            r#type: Some(kind.into()),
            ..Call::default()
        });
        fill(&mut call);
        let at = context.now + context.scenario.latency_ms;
        context.events.add(at, Event::ToMaster(stream, call));
    }
}
