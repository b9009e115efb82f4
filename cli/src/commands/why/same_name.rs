//! The other workloads that have the name that `proffer why` has explained.
//!
//! They are mentioned on standard error, because scripts parse the rows of the explanation.

use std::time::Duration;

use crate::commands::ClusterArgs;
use crate::exit::Failure;

/// An explanation must not depend on the schedulers of other workloads.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The meanings of a name, in the order in which they are tried.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Explained {
    /// A framework or a role.
    Claims,
    Service,
    StreamingJob,
    BatchJob,
}

/// Mentions the meanings of a name that come after the explained one.
pub(super) async fn mention(cluster: &ClusterArgs, name: &str, explained: Explained) {
    if !super::is_workload_name(name) {
        return;
    }
    let lines_of = async |kind| {
        if kind <= explained {
            return Vec::new();
        }
        let described = tokio::time::timeout(TIMEOUT, Box::pin(describe(cluster, name, kind))).await;
        described.ok().and_then(Result::ok).unwrap_or_default()
    };
    let (service, streaming_job, batch_job) = tokio::join!(
        lines_of(Explained::Service),
        lines_of(Explained::StreamingJob),
        lines_of(Explained::BatchJob)
    );
    for line in [service, streaming_job, batch_job].concat() {
        eprintln!("{line}");
    }
}

#[cfg_attr(
    not(any(feature = "services", feature = "jobs", feature = "streaming")),
    expect(unused_variables, clippy::unused_async)
)]
async fn describe(cluster: &ClusterArgs, name: &str, kind: Explained) -> Result<Vec<String>, Failure> {
    Ok(match kind {
        #[cfg(feature = "services")]
        Explained::Service => {
            use proffer_pages::text::plain;

            let service = crate::commands::service::default_status(cluster, name).await?;
            let summary = format!(
                "{name} is also a service, with {} of {} instances ready; see `proffer service show {name}`",
                service.ready, service.wanted
            );
            let reasons = service.instances.iter().filter_map(|instance| {
                let reason = instance.pending_reason.as_ref()?;
                Some(format!("{}: {}", plain(&service.name_of(instance)), plain(reason)))
            });
            [summary].into_iter().chain(reasons).collect()
        }
        #[cfg(feature = "streaming")]
        Explained::StreamingJob => {
            crate::commands::stream::default_status(cluster, name).await?;
            vec![format!(
                "{name} is also a streaming job; see `proffer stream show {name}`"
            )]
        }
        #[cfg(feature = "jobs")]
        Explained::BatchJob => {
            let state = crate::commands::job::default_status(cluster, name).await?.state;
            vec![format!(
                "{name} is also a batch job ({state}); see `proffer job show {name}`"
            )]
        }
        _ => Vec::new(),
    })
}
