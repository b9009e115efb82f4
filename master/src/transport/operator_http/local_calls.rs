//! Operator calls about the master process rather than the cluster: flags, metrics, logging and files.
//!
//! These calls never reach the master's state machine (the core).

use std::time::Duration;

use http::StatusCode;
use proffer_http::HttpError;
use proffer_proto::v1::master::call::{SetLoggingLevel, Type};
use proffer_proto::v1::master::response::{self, GetFlags, GetLoggingLevel, GetMetrics, ListFiles};
use proffer_proto::v1::master::{Call, Response};

use super::{Context, metrics};
use crate::driver::audit_events;
use crate::logging;

/// Handles a call about the process. Returns `None` for other calls, and `Ok(None)` for a call without a response body.
pub(in crate::transport) async fn answer(
    context: &Context,
    call: &Call,
) -> Option<Result<Option<Response>, HttpError>> {
    // Each response type has the name of its call type.
    let mut response = Response {
        r#type: response::Type::from_str_name(call.r#type().as_str_name()).map(i32::from),
        ..Response::default()
    };
    match call.r#type() {
        Type::GetFlags => {
            let flags = context.description.settings.to_vec();
            response.get_flags = Some(GetFlags { flags });
        }
        Type::GetMetrics => match metrics::list(context).await {
            Ok(metrics) => response.get_metrics = Some(GetMetrics { metrics }),
            Err(rejection) => return Some(Err(rejection)),
        },
        Type::GetLoggingLevel => {
            response.get_logging_level = Some(GetLoggingLevel {
                level: logging::level(),
            })
        }
        Type::SetLoggingLevel => {
            audit_events::record_call(call);
            return Some(set_level(call.set_logging_level.as_ref()).map(|()| None));
        }
        Type::ListFiles => match call.list_files.as_ref().map(|list| list.path.as_str()) {
            Some("" | "/") => response.list_files = Some(ListFiles::default()),
            path => return Some(Err(no_file(path, "list_files"))),
        },
        Type::ReadFile => {
            let path = call.read_file.as_ref().map(|read| read.path.as_str());
            return Some(Err(no_file(path, "read_file")));
        }
        _ => return None,
    }
    Some(Ok(Some(response)))
}

/// Adds the fields that the core does not know.
pub(in crate::transport) fn add_process_fields(context: &Context, response: &mut Response) {
    if let Some(master) = &mut response.get_master {
        master.start_time = Some(context.description.started);
    }
}

fn set_level(call: Option<&SetLoggingLevel>) -> Result<(), HttpError> {
    let bad_request = |text: String| HttpError::new(StatusCode::BAD_REQUEST, text);
    let call = call.ok_or_else(|| bad_request("`set_logging_level` is missing".to_owned()))?;
    let max = logging::LEVEL_MAX;
    if call.level > max {
        let level = call.level;
        return Err(bad_request(format!(
            "`set_logging_level.level` is {level}; accepted: 0 for the configured level, up to {max} for \
             everything"
        )));
    }
    let nanoseconds = u64::try_from(call.duration.nanoseconds);
    let nanoseconds = nanoseconds.map_err(|_| {
        let text = "`set_logging_level.duration.nanoseconds` is negative; accepted: 0 or more";
        bad_request(text.to_owned())
    })?;
    let set = logging::set_level(call.level, Duration::from_nanos(nanoseconds));
    set.map_err(|error| HttpError::new(StatusCode::CONFLICT, error.to_string()))
}

/// Returns the error for a file request. A master logs to standard error and serves no files.
fn no_file(path: Option<&str>, field: &str) -> HttpError {
    let Some(path) = path else {
        return HttpError::new(StatusCode::BAD_REQUEST, format!("`{field}` is missing"));
    };
    let text =
        format!("the master has no file {path:?}: it logs to standard error, and task files are served by their agent");
    HttpError::new(StatusCode::NOT_FOUND, text)
}
