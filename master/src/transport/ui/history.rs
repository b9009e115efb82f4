//! The past of tasks and workloads, for the pages: finished tasks and events.

use std::sync::Arc;

use proffer_pages::history::{FinishedTasks, searches};
use proffer_pages::model::{Event, is_about_workload};
use proffer_pages::query::Query;
use proffer_pages::route::PageRoute;
use proffer_pages::{Model, model_builder};
use proffer_proto::internal::tasks::Page;
use proffer_proto::v1::master::call::GetEvents;

use super::UiState;
use super::cache::Cache;

/// The number of events on the page of a workload.
const EVENTS_MAX: usize = 20;

/// The recent results. Their keys include the viewer's name and permissions.
#[derive(Debug, Default)]
pub(super) struct Caches {
    searches: Cache<Result<Arc<Page>, String>>,
    events: Cache<Vec<Event>>,
}

/// Searches for the finished tasks that a page shows, if it shows any.
pub(super) async fn finished_tasks(
    site: &UiState,
    model: &Model,
    route: &PageRoute,
    query: &str,
) -> Option<Result<FinishedTasks, String>> {
    let mut result = None;
    for search in searches(model, route, &Query::read("", query)) {
        let (key, context) = (format!("{:?}", (site.viewer(), &search)), site.context.clone());
        let fetch = async move {
            let page = context.search_tasks(search).await;
            page.map(Arc::new).map_err(|error| error.text)
        };
        let page = site.history.searches.get(key, fetch).await?;
        let is_empty = page.as_ref().is_ok_and(|page| page.records.is_empty());
        result = Some(page.map(|page| FinishedTasks::read(model, &page)));
        if !is_empty {
            break;
        }
    }
    result
}

/// Returns the latest events of a page's workload. The model has only the latest events of the whole cluster.
pub(super) async fn events(site: &UiState, route: &PageRoute) -> Vec<Event> {
    let (PageRoute::Service { framework, name }
    | PageRoute::Job { framework, name }
    | PageRoute::BatchJob { framework, name }) = route.clone()
    else {
        return Vec::new();
    };
    let (key, context) = (format!("{:?}", (site.viewer(), route)), site.context.clone());
    let fetch = async move {
        let Ok(view) = context.view().await else {
            return Vec::new();
        };
        let select = move || {
            let mut events = view.events(&GetEvents::default()).events;
            events.retain(|event| {
                event.framework_id.as_ref().is_some_and(|id| id.value == framework)
                    && is_about_workload(&event.kind, &event.subject, &name)
            });
            let latest = &events[events.len().saturating_sub(EVENTS_MAX)..];
            latest.iter().map(model_builder::event).collect::<Vec<_>>()
        };
        context.reader_permit().await.run(select).await.unwrap_or_default()
    };
    site.history.events.get(key, fetch).await.unwrap_or_default()
}
