//! The jobs whose state is measured: the scripts of `cases.sql`, and jobs of the Rust API.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use std::{env, fs, thread};

use proffer_stream_engine::batch::{DataType, EVENT_TIME, Field, Schema, SchemaRef};
use proffer_stream_engine::dataflow::Graph;
use proffer_stream_engine::plan::Kind;
use proffer_stream_engine::typed::{
    Collected, Context, Destination, Job, Origin, Process, Record, Stream, Timer, Timestamp, Window,
};
use proffer_stream_engine::{changes, sql};

pub(super) struct Case {
    pub(super) name: String,
    pub(super) is_bounded: bool,
    /// The steps that EXPLAIN marks as unbounded. `None` for a Rust job.
    pub(super) marked: Option<BTreeSet<String>>,
    /// The schema of the records of each source.
    pub(super) sources: BTreeMap<String, SchemaRef>,
    pub(super) graph: Box<dyn Fn() -> Graph>,
}

/// The declarations, then the cases. The heading of an unbounded one starts with `!`.
static SECTIONS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/all/state_bounds/cases.sql");
    let text = fs::read_to_string(path)
        .unwrap()
        .replace("\n-- unbounded: ", "\n-- bounded: !");
    text.split("\n-- bounded: ").map(str::to_owned).collect()
});

/// All cases, or those whose name contains the value of `STATE_CASE`.
pub(super) fn all() -> Vec<Case> {
    let wanted = env::var("STATE_CASE").unwrap_or_default();
    let sections = SECTIONS[1..].iter().map(|section| section.split_once('\n').unwrap());
    let sections = sections.filter(|(heading, _)| heading.contains(&wanted));
    let scripts = sections.map(|(heading, statements)| script(heading, statements));
    let rust_jobs = rust_jobs().into_iter().filter(|case| case.name.contains(&wanted));
    scripts.chain(rust_jobs).collect()
}

pub(super) fn script(heading: &str, statements: &str) -> Case {
    let mut statements = statements.replace("{url}", &EMPTY_TABLE_URL);
    if !statements.contains("CREATE SINK") {
        let query = statements.rfind(';').map_or(0, |end| end + 1);
        statements.insert_str(query, "CREATE SINK out WITH (connector = 'blackhole') AS ");
    }
    let plan = sql::plan(&format!("{}\n{statements}", SECTIONS[0]));
    let plan = plan.unwrap_or_else(|error| panic!("{heading}: {error}"));
    let explanation = plan.explain();
    let marked = explanation.lines().filter(|line| line.contains("unbounded state"));
    let sources = plan.nodes.iter().filter_map(|node| {
        let Kind::Source(spec) = &node.kind else { return None };
        let mut fields = node.schema.fields().to_vec();
        if spec.options.get("format").is_some_and(|format| format == "debezium") {
            fields.push(Arc::new(Field::new(changes::DELETES, DataType::Boolean, false)));
        }
        Some((node.name.clone(), Arc::new(Schema::new(fields))))
    });
    Case {
        name: heading.trim_start_matches('!').to_owned(),
        is_bounded: !heading.starts_with('!'),
        marked: Some(
            marked
                .map(|line| line.trim().split(':').next().unwrap().to_owned())
                .collect(),
        ),
        sources: sources.collect(),
        graph: Box::new(move || plan.graph().unwrap()),
    }
}

/// The address of a lookup service that has no rows.
static EMPTY_TABLE_URL: LazyLock<String> = LazyLock::new(|| {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            thread::spawn(move || {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                for _ in lines.filter(String::is_empty) {
                    let _ = (&stream).write_all(b"HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n");
                }
            });
        }
    });
    url
});

#[derive(Record, Clone)]
struct Event {
    id: i64,
    k: i64,
    #[record(event_time)]
    ts: Timestamp,
}

const SECOND: Duration = Duration::from_secs(1);

/// Forgets each key at its first timer, while a second one is still set.
struct Expiring;

impl Process<i64, Event> for Expiring {
    type State = Vec<i64>;
    type Output = (i64,);

    fn record(&mut self, event: &Event, ids: &mut Vec<i64>, context: &mut Context<'_, i64, (i64,)>) {
        ids.push(event.id);
        context.set(Timer::Event(event.ts + SECOND));
        context.set(Timer::Event(event.ts + 2 * SECOND));
    }

    fn timer(&mut self, _: Timer, ids: &mut Vec<i64>, context: &mut Context<'_, i64, (i64,)>) {
        if let Some(id) = ids.first() {
            context.emit(&(*id,));
            context.forget();
        }
    }
}

fn rust_jobs() -> Vec<Case> {
    fn reduced(events: Stream<Event>, window: Window) -> Stream<(i64,)> {
        let windows = events.key_by(|event| event.k).window(window);
        windows
            .reduce(|first, _| first.clone())
            .map(|window| (window.value.id,))
    }
    vec![
        rust_job("a process that forgets", true, |events| {
            events.key_by(|event| event.k).process(Expiring)
        }),
        rust_job("reduce in windows", true, |events| {
            reduced(events, Window::tumbling(SECOND))
        }),
        rust_job("reduce in sessions", true, |events| {
            reduced(events, Window::session(SECOND))
        }),
        rust_job("reduce without windows", false, |events| {
            let first = events.key_by(|event| event.k).reduce(|first, _| first.clone());
            first.map(|event| (event.id,))
        }),
    ]
}

fn rust_job(name: &str, is_bounded: bool, build: fn(Stream<Event>) -> Stream<(i64,)>) -> Case {
    let job = Job::new("job", move |flow| {
        let events = flow.source("a", Origin::rows(Vec::<Event>::new()));
        build(events).sink("out", Destination::collect(&Collected::new()));
    });
    let columns = [("id", DataType::Int64), ("k", DataType::Int64), ("ts", EVENT_TIME)];
    let fields = columns.map(|(name, data_type)| Field::new(name, data_type, false));
    Case {
        name: name.to_owned(),
        is_bounded,
        marked: None,
        sources: [("a".to_owned(), Arc::new(Schema::new(fields.to_vec())))].into(),
        graph: Box::new(move || job.graph().unwrap()),
    }
}
