//! Retries of connectors that cannot be opened yet, such as Kafka during an outage.

use std::rc::Rc;
use std::thread;
use std::time::Duration;

use proffer_errors::with_causes;

use super::graph::{Body, Graph, Vertex};
use crate::connect::ConnectError;

const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

type Open<C, T> = Box<dyn FnOnce(&C) -> Result<T, ConnectError>>;

/// Returns a graph that retries opening its sources and sinks, without limit, while they fail with
/// [`ConnectError::Again`].
///
/// `build` must return the same graph each time. `report` is called with the name of the vertex and each error, and
/// with `None` on recovery. The worker ([`run`](super::run)) handles no commands while it retries, so use this function
/// only in workers that can be killed.
///
/// # Errors
/// If `build` fails.
pub fn retry_opening(
    build: impl Fn() -> Result<Graph, String> + 'static,
    report: impl Fn(&str, Option<String>) + 'static,
) -> Result<Graph, String> {
    let mut graph = build()?;
    let retries = Rc::new(Retries {
        build: Box::new(build),
        report: Box::new(report),
    });
    for Vertex { name, body, .. } in &mut graph.vertices {
        match body {
            Body::Source { open, .. } => retries.wrap(name, open, |body| match body {
                Body::Source { open, .. } => Some(open),
                _ => None,
            }),
            Body::Sink { open } => retries.wrap(name, open, |body| match body {
                Body::Sink { open } => Some(open),
                _ => None,
            }),
            Body::Operator { .. } => {}
        }
    }
    Ok(graph)
}

type Report = dyn Fn(&str, Option<String>);

struct Retries {
    build: Box<dyn Fn() -> Result<Graph, String>>,
    report: Box<Report>,
}

impl Retries {
    /// Replaces the function `open` of a vertex by one that retries. Such a function can be called only once, so each
    /// retry builds a new graph, and uses `opener` to extract the function from it.
    fn wrap<C: 'static, T: 'static>(
        self: &Rc<Self>,
        name: &str,
        open: &mut Open<C, T>,
        opener: fn(Body) -> Option<Open<C, T>>,
    ) {
        let first = std::mem::replace(open, Box::new(|_| Err(ConnectError::Busy)));
        let (retries, name) = (Rc::clone(self), name.to_owned());
        *open = Box::new(move |context| {
            let (mut opened, mut backoff) = (first(context), BACKOFF_MIN);
            while let Err(error @ (ConnectError::Again { .. } | ConnectError::Busy)) = &opened {
                (retries.report)(&name, Some(with_causes(error)));
                thread::sleep(backoff);
                backoff = (backoff * 2).min(BACKOFF_MAX);
                let graph = (retries.build)().map_err(ConnectError::permanent_msg)?;
                let mut vertices = graph.vertices.into_iter();
                let open = vertices
                    .find(|vertex| vertex.name == name)
                    .and_then(|vertex| opener(vertex.body));
                opened = open.ok_or_else(|| {
                    ConnectError::permanent_msg(
                        "failed to reopen a connector: the rebuilt job graph no longer contains its vertex",
                    )
                })?(context);
            }
            if backoff > BACKOFF_MIN {
                (retries.report)(&name, None);
            }
            opened
        });
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;
    use crate::connect::SinkContext;

    #[test]
    fn only_retriable_errors_are_retried_and_each_is_reported() {
        let again = |text: &str| ConnectError::retriable("cannot connect", text);
        let errors = Rc::new(RefCell::new(vec![
            ConnectError::permanent_msg("no topic"),
            again("reset"),
            again("refused"),
        ]));
        let build = move || {
            let (mut graph, errors) = (Graph::new(), Rc::clone(&errors));
            graph.add(Vertex {
                name: "out".to_owned(),
                inputs: Vec::new(),
                outputs: Vec::new(),
                body: Body::Sink {
                    open: Box::new(move |_| Err(errors.borrow_mut().pop().unwrap())),
                },
            });
            Ok(graph)
        };
        let (report, reports) = std::sync::mpsc::channel();
        let mut graph = retry_opening(build, move |name, text| {
            report.send(format!("{name} {text:?}")).unwrap()
        })
        .unwrap();
        let Body::Sink { open } = graph.vertices.remove(0).body else {
            unreachable!()
        };
        let context = SinkContext {
            job: "job".to_owned(),
            attempt: 1,
            sink: "out".to_owned(),
            index: 0,
            peers: 1,
            restored: 0,
        };
        assert_eq!(open(&context).unwrap_err().to_string(), "no topic");
        let expected = [
            r#"out Some("cannot connect: refused")"#,
            r#"out Some("cannot connect: reset")"#,
            "out None",
        ];
        assert_eq!(reports.try_iter().collect::<Vec<_>>(), expected);
    }
}
