//! The web pages and the state for callers with one role.

use std::collections::BTreeSet;

use anyhow::{Context as _, ensure};
use proffer_http::client::Stream;
use proffer_pages::links;
use proffer_proto::v1::TaskState;
use proffer_tests::{Caller, Cluster, DEADLINE, Teams, require_isolation, until};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// The check fails, so that its output is in a status.
const SHOP: &str = "
id: shop
command: echo output-$WORD; exec sleep 1000
env: {WORD: marker}
readiness: {command: 'echo check-$WORD; exit 1 # line-marker'}
";
const LEDGER: &str = "{id: ledger, command: 'echo ledger-output; exec sleep 1000'}";
/// Text that only the other team may see: its service name, and its role in JSON, labels, links and metric names.
const OF_BERT: [&str; 5] = ["ledger", "\"b\"", "/ui/roles/b", "roles/b/", "www-data"];

/// A browser that `proffer open` has logged in.
struct Session {
    master: String,
    cookie: String,
}

struct Page {
    status: u16,
    /// The response, including its head.
    text: String,
}

impl Session {
    async fn open(caller: &Caller, master: &str) -> anyhow::Result<Self> {
        let address = caller.succeed(&["open", "--print"]).await?;
        let path = &address[address.find("/ui/login").context(address.clone())?..];
        let mut session = Self {
            master: master.to_owned(),
            cookie: String::new(),
        };
        let answer = session.get(path.trim()).await?.text;
        let mut headers = answer.lines().filter_map(|line| line.split_once(": "));
        let cookie = headers.find_map(|(name, value)| name.eq_ignore_ascii_case("set-cookie").then_some(value));
        let (cookie, _) = cookie
            .and_then(|cookie| cookie.split_once(';'))
            .context(answer.clone())?;
        cookie.clone_into(&mut session.cookie);
        Ok(session)
    }

    async fn get(&self, path: &str) -> anyhow::Result<Page> {
        self.send("GET", path, "").await
    }

    /// HTTP/1.0 has no chunks, which could split a word.
    async fn send(&self, method: &str, path: &str, form: &str) -> anyhow::Result<Page> {
        let request = format!(
            "{method} {path} HTTP/1.0\r\nhost: localhost\r\naccept: text/html\r\nsec-fetch-site: same-origin\r\ncookie: {}\r\n\
             content-type: application/x-www-form-urlencoded\r\ncontent-length: {}\r\n\r\n{form}",
            self.cookie,
            form.len()
        );
        let mut connection = TcpStream::connect(&self.master).await?;
        connection.write_all(request.as_bytes()).await?;
        let mut text = String::new();
        tokio::time::timeout(DEADLINE, connection.read_to_string(&mut text)).await??;
        let status = text.split(' ').nth(1).context("no status")?.parse()?;
        Ok(Page { status, text })
    }

    /// The text of every page that links lead to. Each link must work.
    async fn crawl(&self) -> anyhow::Result<String> {
        let (mut all, mut seen, mut waiting) = (String::new(), BTreeSet::new(), vec!["/ui/".to_owned()]);
        while let Some(path) = waiting.pop() {
            let page = self.get(&path).await?;
            let is_file = path.contains("/files");
            ensure!(
                page.status == 200 || is_file && page.status == 403,
                "{path}: {}",
                page.text
            );
            let links = page.text.split("href=\"").skip(1);
            let links = links.filter_map(|rest| rest.split('"').next());
            let pages = links.filter(|link| link.starts_with("/ui/") && !link.contains(['?', '#']));
            let pages = pages.filter(|link| !link.starts_with("/ui/static/"));
            waiting.extend(pages.map(str::to_owned).filter(|link| seen.insert(link.clone())));
            all += &page.text;
        }
        Ok(all)
    }
}

/// Reads a stream until it contains `wanted`, or to its end for `None`. Returns all text read.
async fn read_until(stream: &mut Stream, wanted: Option<&str>) -> anyhow::Result<String> {
    let mut text = String::new();
    let reading = async {
        while wanted.is_none_or(|wanted| !text.contains(wanted)) {
            match stream.next().await? {
                Some(piece) => text += &String::from_utf8_lossy(&piece),
                None => break,
            }
        }
        anyhow::Ok(())
    };
    let read = tokio::time::timeout(DEADLINE, reading).await;
    read.with_context(|| format!("waited for {wanted:?}: {text}"))??;
    ensure!(
        wanted.is_none_or(|wanted| text.contains(wanted)),
        "no {wanted:?}: {text}"
    );
    Ok(text)
}

/// The responses to all read-only requests.
async fn state(caller: &Caller, master: &str) -> anyhow::Result<String> {
    let calls = "STATE AGENTS FRAMEWORKS EXECUTORS TASKS OPERATIONS ROLES QUOTA WEIGHTS LOANS SUBJECTS EVENTS METRICS";
    let calls = calls.split(' ').map(|call| json!({ "type": format!("GET_{call}") }));
    let calls = calls.map(|call| ("POST", "/api/v1", call.to_string()));
    let paths = "/state /state-summary /slaves /frameworks /tasks /roles /metrics /metrics/snapshot";
    let paths = paths.split(' ').map(|path| ("GET", path, String::new()));
    let mut all = format!("{:?}", caller.operator().get_state().await?);
    for (method, path, body) in calls.chain(paths).collect::<Vec<_>>() {
        let (status, text) = caller.http(method, master, path, &body).await?;
        ensure!(status == 200, "{path} {body}: {status} {text}");
        all += &text;
    }
    Ok(all)
}

fn ensure_none(text: &str, words: &[&str]) -> anyhow::Result<()> {
    let found = words.iter().find_map(|word| text.find(word));
    let around =
        |at: usize| String::from_utf8_lossy(&text.as_bytes()[at.saturating_sub(300)..text.len().min(at + 100)]);
    ensure!(found.is_none(), "one of {words:?} is in: {:?}", found.map(around));
    Ok(())
}

/// Runs a service, and returns the ids of its framework and task once it is published to the master.
async fn run_service(teams: &Teams, caller: &Caller, name: &str, spec: &str) -> anyhow::Result<(String, String)> {
    let file = teams.file(&format!("{name}.yaml"), spec)?;
    caller.succeed(&["service", "run", &file]).await?;
    let (mut operator, mut found) = (caller.operator(), None);
    until("a running task and its subject", async || {
        let mut tasks = operator.get_tasks().await?.tasks.into_iter();
        found = tasks.find(|task| task.state() == TaskState::TaskRunning);
        Ok(found.is_some() && !operator.get_subjects().await?.is_empty())
    })
    .await?;
    let task = found.context("a task")?;
    Ok((task.framework_id.value, task.task_id.value))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run teams"]
async fn each_caller_sees_and_changes_only_what_its_permissions_allow() -> anyhow::Result<()> {
    require_isolation!();
    let mut teams = Teams::start(Cluster::builder("teams-pages").agents(1)).await?;
    teams.start_services().await?;
    let (anna, bert, lena, master) = (&teams.a, &teams.b, &teams.lister, teams.master.as_str());
    let subscribe = |caller: &Caller| {
        let request = caller.request("POST", master, "/api/v1");
        request.json(&json!({"type": "SUBSCRIBE"})).open()
    };
    let (mut annas_events, mut lenas_events) = (subscribe(anna).await?, subscribe(lena).await?);
    let (framework, ledger) = run_service(&teams, bert, "ledger", LEDGER).await?;
    let (_, shop) = run_service(&teams, anna, "shop", SHOP).await?;

    // Event streams and responses.
    let checked = Some("exited with code 1");
    ensure_none(&read_until(&mut annas_events, checked).await?, &OF_BERT)?;
    let listed = read_until(&mut lenas_events, checked).await?;
    ensure!(listed.contains("ledger"), "{listed}");
    ensure_none(&listed, &["marker", "\"data\""])?;
    let own = state(anna, master).await?;
    ensure!(own.contains("shop") && own.contains("\"data\""), "{own}");
    ensure_none(&own, &OF_BERT)?;
    let listed = state(lena, master).await?;
    ensure!(listed.contains("shop") && listed.contains("ledger"), "{listed}");
    ensure_none(&listed, &["marker", "\"data\""])?;
    let status = anna.run(&["status"]).await?;
    ensure!(status.code == 0 && status.stdout.contains("1 task"), "{status:?}");
    let status = teams.revoked.run(&["status"]).await?;
    ensure!(status.code == 5, "{status:?}");

    // Pages, search and files.
    let (annas, lenas) = (Session::open(anna, master).await?, Session::open(lena, master).await?);
    let task_page = links::task(&framework, &shop);
    until("the check's output on the page", async || {
        Ok(annas.get(&task_page).await?.text.contains("check-marker"))
    })
    .await?;
    let own = annas.crawl().await?;
    ensure!(own.contains("output-marker") && own.contains("/ui/do/scale"));
    ensure_none(&own, &OF_BERT)?;
    // The specification, the command and the shell.
    for shown in [
        "WORD: marker",
        ">echo output-$WORD; exec sleep 1000<",
        "proffer exec -it",
    ] {
        ensure!(own.contains(shown), "no page has {shown}");
    }
    ensure_none(&own, &["/ui/do/drain", "/ui/do/quota", "/ui/do/tear-down"])?;
    ensure_none(&annas.get("/ui/find?q=ledg").await?.text, &OF_BERT)?;
    let listed = lenas.crawl().await?;
    ensure!(listed.contains(&shop) && listed.contains(&ledger));
    ensure!(
        listed.contains("WORD: hidden"),
        "no page has the redacted specification"
    );
    ensure_none(
        &listed,
        &[
            "marker",
            "ledger-output",
            "output-$WORD",
            "proffer exec",
            "href=\"/ui/do/",
        ],
    )?;
    let download = |task: &str| format!("{}?download", links::file(&framework, task, "stdout"));
    let page = annas.get(&download(&shop)).await?;
    ensure!(
        page.status == 200 && page.text.contains("output-marker"),
        "{}",
        page.text
    );
    for hidden in [
        download(&ledger),
        links::task(&framework, &ledger),
        links::workload_of_kind("service", &framework, "ledger"),
    ] {
        ensure!(annas.get(&hidden).await?.status == 404, "{hidden}");
    }
    let page = lenas.get(&download(&shop)).await?;
    ensure!(page.status == 403 && page.text.contains("<html"), "{}", page.text);
    ensure!(page.text.contains("proffer access grant lena read a"), "{}", page.text);
    let monitor = teams.admin.add("monitor", &["--grant=metrics"]).await?;
    let (status, page) = monitor.http("GET", master, "/ui/", "").await?;
    ensure!(status == 403 && page.contains("<html"), "{page}");

    // Live streams. Two callers of one page do not share it.
    let live = |caller: &Caller, page: &str| caller.request("GET", master, &format!("/ui/live?page={page}")).open();
    let (mut annas_tasks, mut lenas_tasks) = (live(anna, "/ui/tasks").await?, live(lena, "/ui/tasks").await?);
    read_until(&mut lenas_tasks, Some("ledger")).await?;
    ensure_none(&read_until(&mut annas_tasks, Some("shop")).await?, &OF_BERT)?;
    let stdout = links::file(&framework, &shop, "stdout");
    let mut output = live(anna, &stdout).await?;
    read_until(&mut output, Some("output-marker")).await?;
    ensure!(live(lena, &stdout).await?.status == 403 && live(bert, &stdout).await?.status == 404);

    // Forms.
    let scale = |service: &str| format!("framework={framework}&subject={service}&instances=0");
    ensure!(lenas.send("POST", "/ui/do/scale", &scale("shop")).await?.status == 403);
    ensure!(annas.send("POST", "/ui/do/scale", &scale("ledger")).await?.status == 409);
    ensure!(annas.send("POST", "/ui/do/quota", "role=a&limit=").await?.status == 403);
    let page = annas.send("POST", "/ui/do/scale", &scale("shop")).await?;
    ensure!(page.status == 303, "{}", page.text);

    // The history has the role of a service also after its removal.
    bert.succeed(&["service", "stop", "ledger"]).await?;
    until("the event of the removal", async || {
        let (_, events) = bert
            .http("POST", master, "/api/v1", r#"{"type": "GET_EVENTS"}"#)
            .await?;
        Ok(events.contains("\"removed\""))
    })
    .await?;
    ensure_none(&state(anna, master).await?, &OF_BERT)?;

    // Open streams end with their caller's permissions.
    teams.admin.access().remove("anna").await?;
    read_until(&mut annas_tasks, None).await?;
    read_until(&mut output, None).await?;
    teams.stop().await
}
