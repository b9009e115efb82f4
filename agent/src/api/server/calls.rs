//! The calls of the v1 operator API, over gRPC and HTTP.

use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::header;
use axum::response::{IntoResponse, Response as HttpResponse};
use proffer_http::Encoding;
use proffer_proto::api::agent_operator_server::AgentOperator;
use proffer_proto::v1::agent::call::{SetLoggingLevel, Type};
use proffer_proto::v1::agent::{Call, Response, response};
use proffer_proto::{redact, secrets, v1};
use tonic::Status;

use super::authorization::CallerPermissions;
use super::{Api, blocking, error_response, missing, rejection_response, streams};
use crate::api::sessions::TerminalEof;
use crate::core::{Core, Executor};
use crate::logging;
use crate::storage::sandbox::files;

const BODY_BYTES_MAX: usize = 4 << 20;
/// The type numbers of Mesos' resource provider calls.
const PROVIDER_CALL_TYPES: [i32; 5] = [26, 27, 28, 29, 32];
const NO_PROVIDERS: &str = "type: this agent has no resource providers; set its resources with --resources";

#[tonic::async_trait]
impl AgentOperator for Api {
    async fn submit(&self, request: tonic::Request<Call>) -> Result<tonic::Response<Response>, Status> {
        let permissions = CallerPermissions::from_extensions(request.extensions())?;
        self.authorize(&permissions, request.get_ref()).await?;
        let reply = self.dispatch(request.into_inner(), &permissions).await;
        reply.map(tonic::Response::new)
    }

    type OutputStream = streams::Messages;

    async fn output(&self, request: tonic::Request<Call>) -> Result<tonic::Response<Self::OutputStream>, Status> {
        let permissions = CallerPermissions::from_extensions(request.extensions())?;
        self.authorize(&permissions, request.get_ref()).await?;
        let outbound = self.stream(&permissions, request.into_inner()).await?;
        Ok(tonic::Response::new(streams::messages(outbound)))
    }

    async fn input(
        &self,
        request: tonic::Request<tonic::Streaming<Call>>,
    ) -> Result<tonic::Response<Response>, Status> {
        let permissions = CallerPermissions::from_extensions(request.extensions())?;
        self.authorize(&permissions, &streams::input_call()).await?;
        self.forward_input(&permissions, request.into_inner(), TerminalEof::SendCtrlD)
            .await?;
        Ok(tonic::Response::new(Response::default()))
    }
}

/// Handles one call per HTTP request.
pub(super) async fn handle_http(State(api): State<Api>, request: Request) -> Result<HttpResponse, HttpResponse> {
    let (head, body) = request.into_parts();
    let (api, headers) = (&api, &head.headers);
    let permissions = &CallerPermissions::from_extensions(&head.extensions).map_err(error_response)?;
    if streams::is_streaming_request(headers) {
        return streams::handle_http_input(api, permissions, headers, body).await;
    }
    let request_encoding = Encoding::from_content_type(headers).map_err(rejection_response)?;
    let body = proffer_http::body::read(body, BODY_BYTES_MAX)
        .await
        .map_err(rejection_response)?;
    let call: Call = request_encoding.decode(body.clone()).map_err(rejection_response)?;
    if request_encoding == Encoding::Json && call.r#type() == Type::Unknown && is_provider_call(&body) {
        return Err(error_response(Status::unimplemented(NO_PROVIDERS)));
    }
    let authorized = api.authorize(permissions, &call).await;
    authorized.map_err(error_response)?;
    if streams::has_streaming_response(&call) {
        return streams::handle_http_output(api, permissions, headers, call).await;
    }
    // Without `Accept`, the response uses the request's encoding.
    let response_encoding = match headers.contains_key(header::ACCEPT) {
        true => Encoding::from_accept(headers).map_err(rejection_response)?,
        false => request_encoding,
    };
    let response = api.dispatch(call, permissions).await.map_err(error_response)?;
    let kind = [(header::CONTENT_TYPE, response_encoding.media_type())];
    Ok((kind, response_encoding.encode(&response)).into_response())
}

/// Returns true if a JSON call is one of Mesos' resource provider calls. `Type` has no variants for them, so the raw
/// JSON is inspected.
fn is_provider_call(call: &[u8]) -> bool {
    #[derive(serde::Deserialize)]
    struct CallType {
        r#type: String,
    }
    serde_json::from_slice(call).is_ok_and(|CallType { r#type: name }| name.contains("_RESOURCE_PROVIDER"))
}

impl Api {
    #[allow(deprecated, reason = "some calls have two names")]
    async fn dispatch(&self, call: Call, permissions: &CallerPermissions) -> Result<Response, Status> {
        let kind = call.r#type();
        let mut reply = Response::default();
        match kind {
            Type::GetHealth => {
                // The query passes through the event loop, so a stuck loop is not reported as healthy.
                let healthy = self.inspect(|_| true).await?;
                reply.get_health = Some(response::GetHealth { healthy });
            }
            Type::GetVersion => {
                let version_info = v1::VersionInfo {
                    version: proffer_settings::version::NUMBER.into(),
                    git_sha: proffer_settings::version::commit().map(str::to_owned),
                    ..Default::default()
                };
                reply.get_version = Some(response::GetVersion { version_info });
            }
            Type::GetFlags => reply.get_flags = Some(self.flags()),
            Type::GetAgent => {
                let agent_info = self.inspect(Core::agent_info).await?;
                reply.get_agent.get_or_insert_default().agent_info = Some(agent_info);
            }
            Type::GetTasks => reply.get_tasks = Some(self.inspect(tasks).await?),
            Type::GetFrameworks => reply.get_frameworks = Some(self.inspect(frameworks).await?),
            Type::GetExecutors => reply.get_executors = Some(self.inspect(executors).await?),
            Type::GetOperations => reply.get_operations = Some(response::GetOperations::default()),
            Type::GetState => {
                let state = |core: &Core| response::GetState {
                    get_tasks: Some(tasks(core)),
                    get_executors: Some(executors(core)),
                    get_frameworks: Some(frameworks(core)),
                };
                reply.get_state = Some(self.inspect(state).await?);
            }
            Type::GetContainers => reply.get_containers = Some(permissions.filter(self.list_containers().await?)),
            Type::GetMetrics => {
                let metrics = self.metrics().await?;
                reply.get_metrics = Some(response::GetMetrics { metrics });
            }
            Type::GetLoggingLevel => {
                let level = logging::level();
                reply.get_logging_level = Some(response::GetLoggingLevel { level });
            }
            Type::SetLoggingLevel => set_logging_level(call.set_logging_level)?,
            Type::ListFiles => reply.list_files = Some(self.list_files(call).await?),
            Type::ReadFile => reply.read_file = Some(self.read_file(call).await?),
            Type::WaitNestedContainer | Type::WaitContainer => self.wait_container(call, &mut reply).await?,
            Type::KillNestedContainer | Type::KillContainer => self.kill_container(call)?,
            Type::RemoveNestedContainer | Type::RemoveContainer => self.remove_container(call)?,
            Type::PruneImages => {
                let excluded = call.prune_images.unwrap_or_default().excluded_images;
                let launcher = self.launcher.clone();
                let pruned = blocking(move || launcher.images.prune(&excluded)).await?;
                let images = pruned.map_err(|reason| Status::invalid_argument(format!("excluded_images: {reason}")))?;
                tracing::info!(images, "pruned unused images");
            }
            Type::Unknown if call.r#type.is_some_and(|number| PROVIDER_CALL_TYPES.contains(&number)) => {
                return Err(Status::unimplemented(NO_PROVIDERS));
            }
            Type::Unknown => return Err(Status::invalid_argument("type: must be one of the agent's calls")),
            other => {
                return Err(Status::unimplemented(format!(
                    "type: {}: {}",
                    other.as_str_name(),
                    unsupported_reason(other)
                )));
            }
        }
        let kind = response::Type::from_str_name(kind.as_str_name()).unwrap_or(response::Type::Unknown);
        reply.set_type(kind);
        if permissions.is_scoped() {
            redact_listing(&mut reply);
        }
        Ok(reply)
    }

    /// Returns the effective settings.
    pub(super) fn flags(&self) -> response::GetFlags {
        let flags = self.launcher.config.flags();
        let flags = flags.into_iter().map(|(name, value)| v1::Flag {
            name: name.to_owned(),
            value: Some(value),
        });
        response::GetFlags { flags: flags.collect() }
    }

    async fn list_files(&self, call: Call) -> Result<response::ListFiles, Status> {
        let call = call.list_files.ok_or_else(|| missing("list_files"))?;
        let file_infos = self.with_sandbox(call.path, files::list).await?;
        Ok(response::ListFiles { file_infos })
    }

    async fn read_file(&self, call: Call) -> Result<response::ReadFile, Status> {
        let call = call.read_file.ok_or_else(|| missing("read_file"))?;
        let read = self.with_sandbox(call.path, move |layout, path| {
            files::read(layout, path, call.offset, call.length)
        });
        let files::FileChunk { size, kept_from, data } = read.await?;
        Ok(response::ReadFile { size, data, kept_from })
    }
}

fn set_logging_level(request: Option<SetLoggingLevel>) -> Result<(), Status> {
    let request = request.ok_or_else(|| missing("set_logging_level"))?;
    if request.level > logging::LEVEL_MAX {
        let text = format!(
            "set_logging_level.level: {} is not between 0 (the configured level) and {} (everything)",
            request.level,
            logging::LEVEL_MAX
        );
        return Err(Status::invalid_argument(text));
    }
    let nanoseconds = u64::try_from(request.duration.nanoseconds)
        .map_err(|_| Status::invalid_argument("set_logging_level.duration: must not be negative"))?;
    match logging::set_level(request.level, Duration::from_nanos(nanoseconds)) {
        true => Ok(()),
        false => Err(Status::failed_precondition(
            "the log level is controlled by the program that embeds this agent",
        )),
    }
}

/// Explains why a call type is not served here.
#[allow(deprecated, reason = "some calls have two names")]
fn unsupported_reason(kind: Type) -> &'static str {
    match kind {
        Type::LaunchContainer | Type::LaunchNestedContainer => {
            "containers are launched by frameworks; LAUNCH_NESTED_CONTAINER_SESSION runs a program in one"
        }
        Type::LaunchNestedContainerSession | Type::AttachContainerOutput => {
            "the response is a stream: call AgentOperator.Output, or POST /api/v1"
        }
        Type::AttachContainerInput => {
            "the call is a stream: call AgentOperator.Input, or POST /api/v1 with `Content-Type: application/recordio`"
        }
        _ => "this version does not support the call",
    }
}

/// Redacts environments and output, which the `list` permission does not cover.
fn redact_listing(reply: &mut Response) {
    let (tasks, executors) = match &mut reply.get_state {
        Some(state) => (&mut state.get_tasks, &mut state.get_executors),
        None => (&mut reply.get_tasks, &mut reply.get_executors),
    };
    if let Some(tasks) = tasks {
        let lists = [
            &mut tasks.queued_tasks,
            &mut tasks.launched_tasks,
            &mut tasks.terminated_tasks,
        ];
        lists.into_iter().flatten().for_each(redact::task);
    }
    for executor in executors.iter_mut().flat_map(|all| &mut all.executors) {
        redact::executor(&mut executor.executor_info);
    }
}

fn tasks(core: &Core) -> response::GetTasks {
    let mut reply = response::GetTasks::default();
    for (name, task) in core.tasks() {
        let list = match (task.is_alive(), task.pid()) {
            (true, Some(_)) => &mut reply.launched_tasks,
            (true, None) if task.latest != v1::TaskState::TaskStaging => &mut reply.launched_tasks,
            (true, None) => &mut reply.queued_tasks,
            (false, _) => &mut reply.terminated_tasks,
        };
        list.push(task.to_wire(name, None));
    }
    reply
}

fn executors(core: &Core) -> response::GetExecutors {
    let to_wire = |executor: &Executor| {
        let mut executor_info = executor.info.clone();
        secrets::hide_in_executor(&mut executor_info);
        response::get_executors::Executor { executor_info }
    };
    response::GetExecutors {
        executors: core.executors().map(|(_, executor)| to_wire(executor)).collect(),
        completed_executors: Vec::new(),
    }
}

fn frameworks(core: &Core) -> response::GetFrameworks {
    let frameworks = core.frameworks().cloned();
    let frameworks = frameworks.map(|framework_info| response::get_frameworks::Framework { framework_info });
    response::GetFrameworks {
        frameworks: frameworks.collect(),
        completed_frameworks: Vec::new(),
    }
}
