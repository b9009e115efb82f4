//! The ASK and ANSWER calls: an operator sends an HTTP request with ASK, the master forwards it to a scheduler, and the
//! scheduler responds with ANSWER.
//!
//! The master sends the request on the scheduler's event stream. So a client that can reach the masters can reach every
//! scheduler, and only the masters need to authorize the request.
//!
//! Each team has a share of a scheduler's pending requests. Long polls have a limit of their own.

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_proto::Rejection;
use proffer_proto::internal::shares::{Tenant, Usage, limit_for_share};
use proffer_proto::v1::DurationInfo;
use proffer_proto::v1::master::{Response, call, response};
use proffer_proto::v1::scheduler;

use crate::calls::{LeaderState, authorization};
use crate::cluster::frameworks;
use crate::state::at_share::SharedLimit;
use crate::state::caller::Caller;
use crate::state::effect::Answer;
use crate::state::input::{RequestId, StreamId};
use crate::state::scheduler_events;
use crate::state::slots::FrameworkSlot;
use crate::state::step::Step;
use crate::state::time::Timestamp;
use crate::state::timers::Timer;

const PATH_BYTES_MAX: usize = 8 << 10;
const BODY_BYTES_MAX: usize = 2 << 20;
const REQUESTS: SharedLimit = SharedLimit {
    name: "a scheduler's pending requests",
    max: limit_for_share(256),
    remedy: "try again",
};
const LONG_POLLS: SharedLimit = SharedLimit {
    name: "a scheduler's long polls",
    max: limit_for_share(1024),
    remedy: "try again",
};
/// The limit for the total size of one scheduler's unanswered requests. A larger backlog on its event stream would get
/// the scheduler disconnected.
const BYTES: SharedLimit = SharedLimit {
    name: "the bytes of a scheduler's pending requests",
    max: limit_for_share(8 << 20),
    remedy: "try again",
};
/// That limit for a scheduler on the HTTP API, whose stream has a shorter queue.
const HTTP_BYTES: SharedLimit = SharedLimit { max: 8 << 20, ..BYTES };
/// The size of a request up to this does not count, so that uploads do not lock out other requests.
const SMALL_BYTES: usize = 1 << 10;
/// The only content encoding allowed in responses.
const GZIP: &str = "gzip";
const TIMEOUT: Duration = Duration::from_secs(30);
const TIMEOUT_MAX: Duration = Duration::from_secs(120);

/// The forwarded requests that await a response.
#[derive(Debug, Default)]
pub(crate) struct ForwardedRequests {
    /// The number of requests so far, which is also the last id.
    last_id: u64,
    by_scheduler: BTreeMap<FrameworkSlot, SchedulerRequests>,
}

/// The pending requests of one scheduler.
#[derive(Debug)]
struct SchedulerRequests {
    /// The event stream that the requests were sent on. The requests fail when that stream closes.
    stream: StreamId,
    waiting: BTreeMap<u64, PendingRequest>,
    usage: RequestUsage,
}

/// The tenants' use of the three limits.
#[derive(Debug, Default, PartialEq, Eq)]
struct RequestUsage {
    requests: Usage,
    long_polls: Usage,
    bytes: Usage,
}

#[derive(Debug)]
struct PendingRequest {
    request: RequestId,
    deadline: Timestamp,
    tenant: Tenant,
    is_long_poll: bool,
    bytes: u64,
}

impl RequestUsage {
    fn count(&mut self, pending: &PendingRequest) -> &mut Usage {
        match pending.is_long_poll {
            true => &mut self.long_polls,
            false => &mut self.requests,
        }
    }

    fn add(&mut self, pending: &PendingRequest) {
        self.count(pending).add(&pending.tenant, 1);
        self.bytes.add(&pending.tenant, pending.bytes);
    }

    fn release(&mut self, pending: &PendingRequest) {
        self.count(pending).release(&pending.tenant, 1);
        self.bytes.release(&pending.tenant, pending.bytes);
    }
}

impl ForwardedRequests {
    /// Checks that the recorded usage is that of the pending requests.
    pub(crate) fn check(&self) -> Result<(), String> {
        for requests in self.by_scheduler.values() {
            let mut usage = RequestUsage::default();
            requests.waiting.values().for_each(|pending| usage.add(pending));
            if usage != requests.usage {
                return Err(format!("forwarded requests use {usage:?}, not {:?}", requests.usage));
            }
        }
        Ok(())
    }

    pub(crate) fn waiting(&self) -> impl Iterator<Item = RequestId> {
        let all = self
            .by_scheduler
            .values()
            .flat_map(|requests| requests.waiting.values());
        all.map(|waiting| waiting.request)
    }
}

pub(crate) fn forward(
    leader: &mut LeaderState,
    step: &mut Step<'_>,
    request: RequestId,
    caller: &Caller,
    call: call::Ask,
) -> Result<(), Answer> {
    let rejected = |rejection: Rejection| Answer::Rejected(rejection.within("ask"));
    let timeout = check(&call).map_err(rejected)?;
    let slot = frameworks::find(leader, step, &call.framework_id).map_err(rejected)?;
    let identity = authorization::authorize_ask(leader, step, caller, slot, &call)?;
    let framework = &leader.frameworks[slot];
    let name = framework.info.name.clone();
    let unavailable = |reason: &str| Answer::FailedPrecondition(format!("the scheduler of {name} {reason}"));
    let stream = match framework.stream() {
        Some(stream) if framework.takes_requests => stream,
        Some(_) => return Err(unavailable("does not accept requests forwarded by the masters")),
        None => return Err(unavailable("is not connected")),
    };
    let bytes_limit = if framework.uses_mesos_api() { HTTP_BYTES } else { BYTES };
    let (bytes, deadline) = (call.path.len() + call.body().len(), step.now.plus(timeout));
    let pending = PendingRequest {
        request,
        deadline,
        tenant: step.registry.access.tenant(caller),
        is_long_poll: is_long_poll(&call),
        bytes: if bytes > SMALL_BYTES { bytes as u64 } else { 0 },
    };
    let LeaderState { forwarded, cluster, .. } = &mut *leader;
    let requests = forwarded.by_scheduler.entry(slot).or_insert_with(|| SchedulerRequests {
        stream,
        waiting: BTreeMap::new(),
        usage: RequestUsage::default(),
    });
    let mut admit = |limit: SharedLimit, usage: &Usage, amount: u64| {
        let checked = cluster
            .at_share
            .check(step.now, (limit, usage), &pending.tenant, amount);
        checked.map_err(|refusal| unavailable(&format!("has too many unanswered requests: {refusal}")))
    };
    let count_limit = if pending.is_long_poll { LONG_POLLS } else { REQUESTS };
    admit(count_limit, requests.usage.count(&pending), 1)?;
    admit(bytes_limit, &requests.usage.bytes, pending.bytes)?;
    forwarded.last_id += 1;
    let id = forwarded.last_id;
    requests.usage.add(&pending);
    requests.waiting.insert(id, pending);
    let event = scheduler::event::Ask {
        id,
        method: call.method,
        path: call.path,
        body: call.body,
        accept_encoding: call.accept_encoding.filter(|encoding| encoding == GZIP),
        ..identity
    };
    step.effects.send_event(stream, scheduler_events::ask(event));
    leader.timers.set_if_earlier(Timer::ForwardedRequests, deadline);
    Ok(())
}

/// Returns true for a GET with the query parameter `wait`.
fn is_long_poll(call: &call::Ask) -> bool {
    let query = call.path.split_once('?').map_or("", |(_, query)| query);
    call.method == "GET" && query.split('&').any(|parameter| parameter.starts_with("wait="))
}

fn check(call: &call::Ask) -> Result<Duration, Rejection> {
    let is_method = !call.method.is_empty() && call.method.len() <= 16;
    if !is_method || !call.method.bytes().all(|byte| byte.is_ascii_uppercase()) {
        let problem = format!("is {:?}", call.method.chars().take(16).collect::<String>());
        return Err(Rejection::new("method", problem, "an HTTP method, such as GET"));
    }
    let is_path = call.path.starts_with('/') && call.path.len() <= PATH_BYTES_MAX;
    if !is_path || !call.path.bytes().all(|byte| byte.is_ascii_graphic()) {
        let accepted = format!("`/` and up to {PATH_BYTES_MAX} visible ASCII characters");
        return Err(Rejection::new("path", "is not a valid path", accepted));
    }
    if call.body().len() > BODY_BYTES_MAX {
        let problem = format!("has {} bytes", call.body().len());
        return Err(Rejection::new("body", problem, format!("up to {BODY_BYTES_MAX}")));
    }
    let Some(DurationInfo { nanoseconds }) = call.timeout else {
        return Ok(TIMEOUT);
    };
    let timeout = u64::try_from(nanoseconds).map(Duration::from_nanos);
    timeout
        .ok()
        .filter(|timeout| !timeout.is_zero() && *timeout <= TIMEOUT_MAX)
        .ok_or_else(|| {
            let problem = format!("is {nanoseconds}");
            let accepted = format!("1 to {}", TIMEOUT_MAX.as_nanos());
            Rejection::new("timeout.nanoseconds", problem, accepted)
        })
}

/// Handles a scheduler's ANSWER. It is dropped if the request has already failed.
pub(crate) fn handle_response(
    leader: &mut LeaderState,
    step: &mut Step<'_>,
    slot: FrameworkSlot,
    request: RequestId,
    call: scheduler::call::Answer,
) -> Result<(), Rejection> {
    if !(100..600).contains(&call.status) {
        return Err(Rejection::new(
            "status",
            format!("is {}", call.status),
            "an HTTP status code",
        ));
    }
    step.effects.answer(request, Answer::Accepted);
    let Some(requests) = leader.forwarded.by_scheduler.get_mut(&slot) else {
        return Ok(());
    };
    let Some(waiting) = requests.waiting.remove(&call.id) else {
        return Ok(());
    };
    requests.usage.release(&waiting);
    if requests.waiting.is_empty() {
        leader.forwarded.by_scheduler.remove(&slot);
    }
    let response = Response {
        r#type: Some(response::Type::Ask as i32),
        ask: Some(response::Ask {
            status: call.status,
            body: call.body,
            content_type: call.content_type,
            content_encoding: call.content_encoding,
        }),
        ..Response::default()
    };
    step.effects
        .answer(waiting.request, Answer::Response(Box::new(response)));
    Ok(())
}

/// Fails the requests of schedulers that have disconnected. The requests may already have taken effect.
pub(crate) fn fail_disconnected(leader: &mut LeaderState, step: &mut Step<'_>) {
    let LeaderState { forwarded, cluster, .. } = leader;
    forwarded.by_scheduler.retain(|slot, requests| {
        let current_stream = cluster.frameworks.get(*slot).and_then(|framework| framework.stream());
        let is_connected = current_stream == Some(requests.stream);
        if !is_connected {
            let reason = "the scheduler disconnected before it responded; the request may have taken effect";
            for waiting in requests.waiting.values() {
                step.effects
                    .answer(waiting.request, Answer::FailedPrecondition(reason.to_owned()));
            }
        }
        is_connected
    });
}

pub(crate) fn expire(leader: &mut LeaderState, step: &mut Step<'_>) {
    let mut next: Option<Timestamp> = None;
    leader.forwarded.by_scheduler.retain(|_, requests| {
        let expired = requests
            .waiting
            .extract_if(.., |_, waiting| waiting.deadline <= step.now);
        for (_, waiting) in expired {
            requests.usage.release(&waiting);
            let reason = "the request to the scheduler timed out; it may still take effect";
            step.effects
                .answer(waiting.request, Answer::FailedPrecondition(reason.to_owned()));
        }
        let first = requests.waiting.values().map(|waiting| waiting.deadline).min();
        next = next.into_iter().chain(first).min();
        !requests.waiting.is_empty()
    });
    if let Some(next) = next {
        leader.timers.set(Timer::ForwardedRequests, next);
    }
}
