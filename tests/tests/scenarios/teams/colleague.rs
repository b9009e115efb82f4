//! A user with one role on another host: the steps of `docs/guides/add-a-team.md`, contexts, denials and suggested commands.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, chown, symlink};
use std::path::PathBuf;
use std::process::Stdio;

use anyhow::{Context as _, ensure};
use proffer_tests::site::{Layout, MASTER_PORT, Site};
use proffer_tests::{Cluster, DEADLINE, cluster, until};
use rustix::process::Signal;
use serde_json::Value;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

const PAGE: &str = include_str!("../../../../docs/guides/add-a-team.md");
const ROOT: u32 = 0;
/// The Unix user `daemon`.
const ANNA: u32 = 1;
const REFUSED: i32 = 5;

/// A Unix user with a home directory and no Proffer environment variables.
struct Shell {
    uid: u32,
    home: PathBuf,
}

impl Shell {
    fn new(site: &Site, name: &str, uid: u32) -> anyhow::Result<Self> {
        let home = site.data.join(name);
        fs::create_dir(&home)?;
        symlink(cluster::built("proffer-under-test")?, home.join("proffer"))?;
        chown(&home, Some(uid), Some(uid))?;
        Ok(Self { uid, home })
    }

    /// Returns the exit code, standard output and standard error.
    async fn run(&self, script: &str, input: &str) -> anyhow::Result<(i32, String, String)> {
        let mut command = Command::new("/bin/sh");
        command.args(["-ec", script]).uid(self.uid).gid(self.uid);
        command.env_clear().env("HOME", &self.home).current_dir(&self.home);
        command.env("PATH", format!("{}:/usr/bin:/bin", self.home.display()));
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command.kill_on_drop(true).spawn()?;
        child
            .stdin
            .take()
            .context("a pipe")?
            .write_all(input.as_bytes())
            .await?;
        let output = tokio::time::timeout(DEADLINE * 3, child.wait_with_output()).await;
        let output = output.with_context(|| format!("`{script}` timed out"))??;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Ok((
            output.status.code().unwrap_or(-1),
            text(&output.stdout),
            text(&output.stderr),
        ))
    }

    async fn feed(&self, script: &str, input: &str) -> anyhow::Result<String> {
        let (code, stdout, stderr) = self.run(script, input).await?;
        ensure!(code == 0, "`{script}` exited with {code}: {stdout}{stderr}");
        Ok(stdout)
    }

    async fn succeed(&self, script: &str) -> anyhow::Result<String> {
        self.feed(script, "").await
    }

    async fn fail(&self, script: &str, expected: i32) -> anyhow::Result<String> {
        let (code, stdout, stderr) = self.run(script, "").await?;
        ensure!(code == expected, "`{script}` exited with {code}: {stdout}{stderr}");
        Ok(stderr)
    }

    async fn whoami(&self, flags: &str) -> anyhow::Result<Value> {
        let text = self.succeed(&format!("proffer {flags} -o json")).await?;
        Ok(serde_json::from_str(&text)?)
    }
}

/// The shell block of a numbered step of the page.
fn step(number: u8) -> anyhow::Result<&'static str> {
    let (_, section) = PAGE.split_once(&format!("\n## {number}. ")).context("a step")?;
    section
        .split("```")
        .nth(1)
        .and_then(|block| block.strip_prefix("sh\n"))
        .context("a block")
}

/// The first command that a message suggests.
fn suggestion(message: &str) -> anyhow::Result<&str> {
    let mut quoted = message.split(['`', '"']).skip(1);
    let found = quoted.find(|text| text.starts_with("proffer "));
    found.with_context(|| format!("no command in: {message}"))
}

#[test]
#[ignore = "run by .ci/run teams"]
fn a_colleague_needs_only_her_token() -> anyhow::Result<()> {
    let layout = Layout {
        name: "colleague",
        hosts: &[("n1", &["m1"]), ("n2", &["m2", "a1"]), ("n3", &["m3", "s1", "j1"])],
        master_flags: &[],
    };
    layout.run(scenario)
}

async fn scenario(site: &mut Site) -> anyhow::Result<()> {
    let (root, anna) = (Shell::new(site, "root", ROOT)?, Shell::new(site, "anna", ANNA)?);
    let admin = site.admin.token().context("a token")?;
    let as_root = format!("export PROFFER_MASTER={} PROFFER_CREDENTIAL={admin}\n", site.masters);
    let token = root.succeed(&format!("{as_root}{}", step(1)?)).await?;
    anna.feed(&step(2)?.replace("n1", &site.ip("m1")), &token).await?;
    let me = anna.whoami("whoami").await?;
    ensure!(
        me["name"] == "anna" && me["masters"].as_array().map(Vec::len) == Some(3),
        "{me}"
    );
    let context = me["context"].as_str().context("a context")?;

    let parts = [
        works(&anna).await,
        suggestions_work_when_pasted(&anna, &root, &as_root).await,
        permissions_are_applied_whole_or_not_at_all(&root, &as_root).await,
        refusals_are_no_outages(site, &root, &as_root).await,
        an_older_file_works_with_every_master(site, &token).await,
        a_second_cluster(site, &anna, &root, context).await,
        survives_a_master_and_logs_out(site, &anna, &token).await,
    ];
    let errors: Vec<_> = parts
        .into_iter()
        .filter_map(Result::err)
        .map(|error| format!("{error:#}"))
        .collect();
    ensure!(errors.is_empty(), "{}", errors.join("\n"));
    Ok(())
}

async fn permissions_are_applied_whole_or_not_at_all(root: &Shell, as_root: &str) -> anyhow::Result<()> {
    let invalid = r#"
        proffer access export > without-guest.yaml
        proffer access add guest
        proffer access export > with-guest.yaml
        echo 'zoe: {users: ["no user"]}' | cat - without-guest.yaml > invalid.yaml
        proffer access apply invalid.yaml"#;
    let refusal = root.fail(&format!("{as_root}{invalid}"), REFUSED).await?;
    ensure!(refusal.contains("invalid.yaml:1:"), "{refusal}");

    let valid = "
        proffer access export | diff - with-guest.yaml
        proffer access apply without-guest.yaml
        proffer access export | diff - without-guest.yaml";
    root.succeed(&format!("{as_root}{valid}")).await.map(drop)
}

async fn survives_a_master_and_logs_out(site: &mut Site, anna: &Shell, token: &str) -> anyhow::Result<()> {
    // The master at which she logged in fails, and is removed.
    let first = site.address("m1", MASTER_PORT);
    site.process("m1").signal(Signal::KILL);
    anna.succeed("proffer tasks --timeout 30").await?;
    site.admin.retry(&["masters", "rm", &first]).await?;
    let is_forgotten = async || Ok(!anna.succeed("proffer whoami --timeout 30").await?.contains(&first));
    until("the context to follow the group", is_forgotten).await?;

    anna.succeed(step(5)?).await?;
    let file = fs::read_to_string(anna.home.join(".config/proffer/credentials"))?;
    ensure!(!file.contains(token.trim()), "the token is still stored");
    anna.fail("proffer tasks", REFUSED).await?;
    anna.feed("proffer login; proffer tasks", token).await.map(drop)
}

async fn works(anna: &Shell) -> anyhow::Result<()> {
    let output = anna.succeed(step(3)?).await?;
    ensure!(output.starts_with("hello\n"), "{output}");
    for (command, expected) in [
        ("proffer service logs shop", "the password has 6 characters"),
        ("proffer stream logs numbers", "42"),
        ("proffer secret ls", "web/db-password"),
        ("proffer service exec shop -- printenv PASSWORD", "s3cret"),
        ("proffer stats --interval 0", "shop"),
    ] {
        until(command, async || Ok(anna.succeed(command).await?.contains(expected))).await?;
    }
    let browse = r#"address=$(proffer open --print); curl='curl --fail --silent --show-error --insecure --location'
        $curl --cookie-jar cookies "$address" > /dev/null
        $curl --cookie cookies "${address%/login*}/services""#;
    let page = anna.succeed(browse).await?;
    ensure!(page.contains("shop"), "{page}");
    let message = anna.fail("proffer logs \"$(printf '\\033[2J')\"", 4).await?;
    ensure!(message.contains("␛[2J"), "{message:?}");
    Ok(())
}

/// Each denied command succeeds after the administrator runs the suggested command. An unquoted `*` would expand to
/// file names.
async fn suggestions_work_when_pasted(anna: &Shell, root: &Shell, as_root: &str) -> anyhow::Result<()> {
    for refused in [
        "proffer run --cpus 0.1 --mem 32 --user www-data -- true",
        "proffer weights set '*=1'",
        "proffer state put notes key value",
        "proffer masters backup backup",
    ] {
        let message = anna.fail(refused, REFUSED).await?;
        let grant = suggestion(&message)?;
        root.succeed(&format!("{as_root}{grant}")).await?;
        until(refused, async || Ok(anna.run(refused, "").await?.0 == 0)).await?;
    }
    Ok(())
}

/// With this `--timeout`, a command that retries misses the deadline.
async fn refusals_are_no_outages(site: &Site, root: &Shell, as_root: &str) -> anyhow::Result<()> {
    let add = async |flags: &str| root.succeed(&format!("{as_root}proffer access add {flags}")).await;
    let revoked = add("revoked; proffer access rm revoked").await?;
    let expired = add("expired --ttl 1s").await?;
    let scraper = add("scraper --grant metrics").await?;
    let stranger = Shell::new(site, "stranger", ANNA)?;
    let with = |token: &str, command: &str| format!("{as_root}PROFFER_CREDENTIAL={} proffer {command}", token.trim());
    let has_expired = async || {
        Ok(stranger
            .run(&with(&expired, "whoami"), "")
            .await?
            .2
            .contains("expired on"))
    };
    until("the token to expire", has_expired).await?;
    let mut wrong = Vec::new();
    for token in ["", &revoked, &expired, &scraper] {
        for command in [
            "status --timeout 600",
            "masters ls --timeout 600",
            "masters transfer --timeout 600",
            "masters backup backup --timeout 600",
            "state get notes key --timeout 600",
            "secret rm web/db-password --timeout 600",
            "service ls --timeout 600",
            "run --timeout 600 -- true",
        ] {
            wrong.extend(stranger.fail(&with(token, command), REFUSED).await.err());
        }
    }
    ensure!(wrong.is_empty(), "{wrong:?}");
    let lister = add("lister").await?;
    stranger.fail(&with(&lister, "logs shop"), REFUSED).await?;
    let message = stranger.fail(&with(&expired, "tasks"), REFUSED).await?;
    root.succeed(&format!("{as_root}{}", suggestion(&message)?))
        .await
        .map(drop)
}

async fn an_older_file_works_with_every_master(site: &Site, token: &str) -> anyhow::Result<()> {
    let shell = Shell::new(site, "older", ANNA)?;
    let line = format!("{} {token}", site.address("m1", MASTER_PORT));
    let write = "umask 077; mkdir -p .config/proffer; cat > .config/proffer/credentials";
    shell.feed(write, &line).await?;
    for master in ["m2", "m1"] {
        let me = shell.whoami(&format!("whoami -m {}", site.ip(master))).await?;
        ensure!(me["name"] == "anna", "{me}");
    }
    let file = shell.home.join(".config/proffer/credentials");
    fs::set_permissions(file, fs::Permissions::from_mode(0o644))?;
    let message = shell.fail("proffer tasks", 2).await?;
    let chmod = message.split('`').nth(1).context("a suggestion")?;
    shell.succeed(&format!("{chmod}; proffer context ls")).await.map(drop)
}

async fn a_second_cluster(site: &Site, anna: &Shell, root: &Shell, first: &str) -> anyhow::Result<()> {
    let mut staging = Cluster::builder("colleague_staging").agents(0).start().await?;
    let there = staging.administrator()?.add("anna-staging", &["--role=web"]).await?;
    let (login, token) = (
        step(4)?.replace("staging1", &staging.addresses()),
        there.token().context("a token")?,
    );
    anna.feed(&login, token).await?;
    anna.succeed(&format!("proffer context rename {first} prod")).await?;
    let second_master = format!("whoami -m {}", site.ip("m2"));
    for (flags, name) in [
        ("whoami", "anna-staging"),
        ("--context prod whoami", "anna"),
        ("whoami --context prod", "anna"),
        (second_master.as_str(), "anna"),
    ] {
        let me = anna.whoami(flags).await?;
        ensure!(me["name"] == name, "{flags}: {me}");
    }
    ensure!(
        anna.succeed("PROFFER_CONTEXT=prod proffer service ls")
            .await?
            .contains("shop")
    );
    // The suggested command keeps the selected context.
    let message = anna.fail("proffer --context prod logs nothing", 4).await?;
    ensure!(anna.succeed(suggestion(&message)?).await?.contains("shop"), "{message}");
    let message = anna
        .fail(
            &format!("proffer --context staging {second_master} --timeout 2"),
            REFUSED,
        )
        .await?;
    ensure!(
        message.contains("does not belong to this credential's cluster"),
        "{message}"
    );

    // Root stays the administrator of the masters whose files it can read.
    let login = format!("proffer login -m {}", site.ip("m2"));
    root.feed(&login, site.user.token().context("a token")?).await?;
    let me = root.whoami(&format!("whoami -m {}", staging.addresses())).await?;
    ensure!(
        me["context"].is_null() && me["rights"].to_string().contains("admin"),
        "{me}"
    );

    anna.succeed("proffer context use prod; proffer context rm staging")
        .await?;
    anna.fail("proffer --context staging tasks", 2).await?;
    staging.stop().await
}
