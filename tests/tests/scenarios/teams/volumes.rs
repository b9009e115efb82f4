//! The export and import of persistent volumes by the teams that own them.

use std::process::Stdio;

use anyhow::{Context as _, ensure};
use proffer_http::client::Request;
use proffer_tests::{Caller, Cluster, DEADLINE, Teams, require_isolation, until};
use tokio::io::AsyncWriteExt as _;
use tokio::process::Child;

const SERVICE: &str = "
id: db
role: a
cpus: 0.1
mem: 32
command: exec sleep 1000
volumes: [{persistent: {size: 32}, path: data}]
";

async fn fails(caller: &Caller, args: &[&str], code: i32, text: &str) -> anyhow::Result<()> {
    let output = caller.run(args).await?;
    ensure!(
        output.code == code && output.stderr.contains(text),
        "{args:?}: {output:?}"
    );
    Ok(())
}

/// Starts an import from standard input, which stays open.
async fn begin_import(caller: &Caller, args: &[&str], input: &[u8]) -> anyhow::Result<Child> {
    let mut child = caller
        .command(args)
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    child.stdin.as_mut().context("stdin is piped")?.write_all(input).await?;
    Ok(child)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run teams"]
async fn a_team_exports_and_imports_its_own_volumes() -> anyhow::Result<()> {
    require_isolation!();
    let directory = tempfile::tempdir()?;
    let path = |name: &str| directory.path().join(name).display().to_string();
    let (audit, file, unwritten) = (path("audit"), path("db.tar"), path("unwritten.tar"));
    let builder = Cluster::builder("volume-transfer").master_arg(format!("--audit-file={audit}"));
    let mut teams = Teams::start(builder).await?;
    teams.start_services().await?;
    let (a, admin) = (teams.a.clone(), teams.admin.clone());
    a.succeed(&["service", "run", &teams.file("db.yaml", SERVICE)?]).await?;
    let exec = async |line: &str| a.retry(&["service", "exec", "db.0", "--", "sh", "-c", line]).await;
    let list = "cd data && find . -printf '%p %m %U:%G %Ts %l\\n' | sort && cksum table";
    exec("head -c 20000000 /dev/urandom > data/table && mkdir -m 700 data/empty && ln -s /etc data/link").await?;
    let original = exec(list).await?;
    let listed = a.json(&["volumes", "ls"]).await?;
    let [agent, volume] = ["agent", "id"].map(|field| listed[0][field].as_str().unwrap_or_default());
    let command = |verb, volume, file| ["volumes", verb, agent, volume, "--role=a", file];

    fails(
        &a,
        &command("export", volume, &file),
        5,
        "`proffer service scale SERVICE 0`",
    )
    .await?;
    a.succeed(&["service", "scale", "db", "0"]).await?;
    a.retry(&command("export", volume, &file)).await?;
    let archive = std::fs::read(&file)?;
    let piped = a.command(&command("export", volume, "-")).output().await?;
    ensure!(piped.status.success() && piped.stdout == archive);
    for other in [&teams.b, &teams.lister] {
        fails(
            other,
            &command("export", volume, &unwritten),
            5,
            "may not exec the role a",
        )
        .await?;
        fails(other, &command("import", volume, &file), 5, "may not exec the role a").await?;
    }
    fails(&a, &command("export", "none", &unwritten), 4, "has no volume `none`").await?;
    fails(&a, &command("import", volume, &file), 5, "--replace").await?;

    // A volume that is too small stays incomplete until it has grown.
    admin.retry(&["reserve", agent, "disk:32", "--role=a"]).await?;
    admin
        .retry(&["volumes", "create", agent, "small", "--role=a", "--size=4"])
        .await?;
    fails(&a, &command("import", "small", &file), 5, "`proffer volumes grow`").await?;
    fails(&a, &command("export", "small", &unwritten), 5, "import").await?;
    let is_reported = async || Ok(admin.run(&["status"]).await?.text().contains("proffer volumes import"));
    until("the finding", is_reported).await?;
    admin
        .retry(&["volumes", "grow", agent, "small", "--role=a", "--by=28"])
        .await?;
    a.retry(&command("import", "small", &file)).await?;

    // Input that is plainly wrong leaves the data alone, and a truncated stream fails.
    let replace = |file| [&command("import", volume, file)[..], &["--replace"]].concat();
    let truncated = teams.file("truncated.tar", "text")?;
    fails(&a, &replace(&truncated), 1, "truncated").await?;
    fails(&a, &replace("-"), 5, "is unchanged").await?;
    let without_marker = begin_import(&a, &replace("-"), &archive[..archive.len() - 1024]).await?;
    let output = without_marker.wait_with_output().await?;
    ensure!(output.status.code() == Some(5), "{output:?}");

    // An import that the agent's crash interrupts keeps the service from starting, and can be repeated.
    let mut interrupted = begin_import(&a, &command("import", volume, "-"), &archive[..19_000_000]).await?;
    let _input = interrupted.stdin.take();
    teams.cluster.restart_agent(0).await?;
    let output = tokio::time::timeout(DEADLINE, interrupted.wait_with_output()).await??;
    ensure!(output.status.code() == Some(3), "{output:?}");
    a.succeed(&["service", "scale", "db", "1"]).await?;
    let is_refused = async || Ok(a.run(&["why", "db"]).await?.text().contains("import"));
    until("the launch to be refused", is_refused).await?;
    a.retry(&command("import", volume, &file)).await?;
    ensure!(exec(list).await? == original);

    let mut files = Vec::from_iter(
        std::fs::read_dir(directory.path())?
            .flatten()
            .map(|file| file.file_name()),
    );
    files.sort();
    ensure!(
        files == ["audit", "db.tar"],
        "a failed export leaves no file: {files:?}"
    );
    let audit = std::fs::read_to_string(&audit)?;
    for (name, endpoint) in [
        ("anna", "/volumes/export"),
        ("anna", "/volumes/import"),
        ("bert", "/volumes/export"),
    ] {
        let is_logged = |line: &str| [name, endpoint, volume].iter().all(|word| line.contains(word));
        ensure!(audit.lines().any(is_logged), "{name} {endpoint}: {audit}");
    }
    teams.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unauthenticated_caller_needs_the_agent_s_token_for_volumes() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("volume-transfer-open").without_key().start().await?;
    let address = cluster.local().agent_addresses()[0].clone();
    for (method, endpoint) in [("GET", "export"), ("PUT", "import"), ("GET", "digest")] {
        let request = Request::new(method, &address, format!("/volumes/{endpoint}?role=a&id=b"));
        ensure!(request.send().await?.status == 401, "{endpoint}");
    }
    let agent = cluster
        .operator()
        .get_agents()
        .await?
        .agents
        .remove(0)
        .agent_info
        .hostname;
    let as_root = crate::proffer(
        &cluster.addresses(),
        &["volumes", "export", &agent, "b", "--role=a", "-"],
    )
    .await?;
    ensure!(as_root.status.code() == Some(4), "{as_root:?}");
    cluster.stop().await
}
