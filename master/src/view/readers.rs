//! Request coalescing: concurrent identical reads share one response. A response is encoded on a thread pool from a
//! `View`, an immutable snapshot of the cluster; a `Visibility` filters it to what the caller may list.

use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use http::StatusCode;
use parking_lot::Mutex;
use proffer_http::{Encoding, HttpError};
use proffer_master_core::view::{View, Visibility};
use proffer_proto::internal::shares::Tenant;
use proffer_proto::v1::master::call::Type;
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;

use super::messages;
use super::plan::ResponsePlan;
use super::reader_pool::reader_permit;
use super::shared_response::SharedResponse;
use crate::driver::Handle;
use crate::team_lanes::TeamLanes;

/// The limit on responses in progress. Later requests wait, and identical ones share the next response.
const CONCURRENT_MAX: usize = 2;
/// A response that has waited this long for slow clients stops counting towards [`CONCURRENT_MAX`]. Time spent waiting
/// for the thread pool is excluded, because more concurrency would then only slow each response.
const IDLE_MAX: Duration = Duration::from_secs(1);
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The identity of a read. Concurrent equal requests with the same visibility filter share a response.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum ReadRequest {
    /// A call for which [`is_streamed`](super::is_streamed) is true.
    Call(Type, Encoding),
    /// A JSON endpoint, by its path and query.
    Page(String),
}

/// The key under which responses are shared.
type Key = (ReadRequest, Visibility);

/// The source of cluster views and of responses built from them.
#[derive(Debug, Clone)]
pub struct Readers {
    handle: Handle,
    state: Arc<State>,
}

#[derive(Debug)]
struct State {
    permits: Arc<Semaphore>,
    lanes: TeamLanes,
    /// Serializes the check for a matching response with the start of a new one.
    start_lock: tokio::sync::Mutex<()>,
    started: Mutex<Vec<Started>>,
    on_started: Notify,
}

#[derive(Debug)]
struct Started {
    request: Key,
    at: Instant,
    response: Weak<SharedResponse>,
}

impl Readers {
    /// Creates the read path. `handle` fetches views from the master's event loop.
    pub fn new(handle: Handle) -> Self {
        let state = State {
            permits: Arc::new(Semaphore::new(CONCURRENT_MAX)),
            lanes: TeamLanes::new(1),
            start_lock: tokio::sync::Mutex::default(),
            started: Mutex::default(),
            on_started: Notify::new(),
        };
        Self {
            handle,
            state: Arc::new(state),
        }
    }

    /// Returns the current view, which includes the caller's earlier changes.
    ///
    /// # Errors
    /// 503 if this master is not the leader, or is stopping.
    pub async fn view(&self, visibility: Visibility) -> Result<Arc<View>, HttpError> {
        let unavailable = |text: &str| HttpError::new(StatusCode::SERVICE_UNAVAILABLE, text);
        let view = self.handle.view().await;
        let view = view.map_err(|_| unavailable("the master is stopping"))?;
        let view = view.ok_or_else(|| unavailable("this master is not the leader"))?;
        Ok(Arc::new(view.with_visibility(visibility)))
    }

    /// Responds to a call for which [`is_streamed`](super::is_streamed) is true.
    ///
    /// # Errors
    /// See [`Readers::view`].
    pub async fn call(
        &self,
        kind: Type,
        encoding: Encoding,
        reader: (Tenant, Visibility),
    ) -> Result<Arc<SharedResponse>, HttpError> {
        let plan = move |view: &View| messages::response(view, kind, encoding);
        self.response(ReadRequest::Call(kind, encoding), reader, plan).await
    }

    /// Starts a response, or shares a matching one that started after this request arrived.
    ///
    /// # Errors
    /// See [`Readers::view`].
    pub async fn response(
        &self,
        request: ReadRequest,
        (tenant, visibility): (Tenant, Visibility),
        plan: impl FnOnce(&View) -> ResponsePlan + Send + 'static,
    ) -> Result<Arc<SharedResponse>, HttpError> {
        let requested_at = Instant::now();
        let request = (request, visibility);
        let state = &*self.state;
        let mut permit = pin!(state.lanes.acquire(tenant, state.permits.clone().acquire_owned()));
        let permit = loop {
            let mut notified = pin!(state.on_started.notified());
            notified.as_mut().enable();
            if let Some(response) = state.find(&request, requested_at) {
                return Ok(response);
            }
            tokio::select! {
                permit = &mut permit => break permit.ok(),
                () = notified => {}
            }
        };
        let _guard = state.start_lock.lock().await;
        if let Some(response) = state.find(&request, requested_at) {
            return Ok(response);
        }
        let started_at = Instant::now();
        let view = self.view(request.1.clone()).await?;
        let (plan, view) = reader_permit().await.run(move || (plan(&view), view)).await?;
        let response = Arc::new(SharedResponse::new(view, plan, permit));
        let is_alive = |started: &Started| started.response.strong_count() > 0;
        let mut responses = state.started.lock();
        responses.retain(is_alive);
        responses.push(Started {
            request,
            at: started_at,
            response: Arc::downgrade(&response),
        });
        drop(responses);
        state.on_started.notify_waiters();
        tokio::spawn(release_when_idle(Arc::downgrade(&response)));
        Ok(response)
    }
}

/// Releases a response's permit if its readers are slow.
async fn release_when_idle(started: Weak<SharedResponse>) {
    let mut idle = Duration::ZERO;
    loop {
        tokio::time::sleep(IDLE_CHECK_INTERVAL).await;
        let Some(response) = started.upgrade() else { return };
        idle += IDLE_CHECK_INTERVAL * u32::from(response.is_idle());
        if idle >= IDLE_MAX {
            return response.release_permit();
        }
    }
}

impl State {
    fn find(&self, request: &Key, requested_at: Instant) -> Option<Arc<SharedResponse>> {
        let responses = self.started.lock();
        let mut matching = responses
            .iter()
            .filter(|started| started.at >= requested_at && started.request == *request);
        matching.find_map(|started| started.response.upgrade())
    }
}
