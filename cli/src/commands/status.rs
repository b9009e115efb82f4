//! `proffer status`: reports cluster health. A *finding* is one detected problem. The web UI computes its findings with
//! the same code.

use std::process::ExitCode;
use std::time::Duration;

use proffer_pages::Model;
use proffer_pages::findings::{self, Finding, Findings, Headline, IgnoreRule, Severity};
use proffer_pages::model_builder::Responses;
use proffer_proto::v1::master::Call;
use proffer_proto::v1::master::call::Type;
use proffer_proto::v1::master::response::GetRoles;
use proffer_sdk::CallError;
use proffer_sdk::operator::OperatorClient;
use proffer_units::unix_time;
use serde::Serialize;

use super::{ClusterArgs, FormatOrJsonArgs, OrFail};
use crate::exit::Failure;
use crate::output::{self, Format};
use crate::suggestion;

/// The exit code for an unhealthy cluster. It differs from the exit codes of all failures, which are 1 to 6.
const UNHEALTHY_CODE: u8 = 7;

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    format: FormatOrJsonArgs,
    /// Ignore known findings: all of a kind, or those about one object.
    #[arg(long, value_name = "KIND[=NAME]")]
    ignore: Vec<IgnoreRule>,
    /// Also exit with 7 for warnings.
    #[arg(long)]
    strict: bool,
}

#[derive(Serialize)]
struct Report<'a> {
    cluster: &'a str,
    /// The overall verdict in one line. `summary` has the counts that it is based on.
    title: &'a str,
    summary: &'a str,
    findings: &'a [Finding],
    /// Number of findings that `--ignore` suppressed.
    ignored: usize,
}

pub(crate) async fn run(cluster: &ClusterArgs, args: &StatusArgs) -> Result<ExitCode, Failure> {
    let model = read(cluster).await?;
    let findings = findings::evaluate(&model, model.at, &args.ignore);
    let headline = findings::headline(&model, &findings);
    if args.format.get() != Format::Table {
        let report = Report {
            cluster: &model.cluster,
            title: &headline.title,
            summary: &headline.line,
            findings: &findings.list,
            ignored: findings.ignored,
        };
        output::document(args.format.get(), &report)?;
    } else {
        output::text(&format_findings(&headline, &findings))?;
    }
    let is_unhealthy = findings.count(Severity::Bad) > 0 || args.strict && findings.count(Severity::Warn) > 0;
    Ok(if is_unhealthy {
        ExitCode::from(UNHEALTHY_CODE)
    } else {
        ExitCode::SUCCESS
    })
}

/// Formats the findings for a terminal.
pub(super) fn format_findings(headline: &Headline, findings: &Findings) -> String {
    let mut text = format!("{}\n{}\n", headline.title, headline.line);
    for finding in &findings.list {
        let sign = match finding.severity {
            Severity::Bad => '◆',
            Severity::Warn => '▲',
            Severity::Note => '○',
        };
        let sentence = proffer_pages::text::plain(&finding.sentence);
        let reason = proffer_pages::text::plain(&finding.reason);
        text += format!("\n{sign} {sentence} {reason}").trim_end();
        let command = suggestion::command(&finding.command);
        text += &format!("\n  {}\n", proffer_pages::text::plain(&command));
    }
    match findings.ignored {
        0 => {}
        1 => text += "\n1 finding is ignored\n",
        ignored => text += &format!("\n{ignored} findings are ignored\n"),
    }
    text
}

/// Fetches the data that findings are computed from. Without a leader, only the list of masters is available.
pub(super) async fn read(cluster: &ClusterArgs) -> Result<Model, Failure> {
    let masters = cluster.group().list().await;
    let masters = masters.map_err(|error| cluster.group_failure(error))?;
    let at = i64::try_from(unix_time::now().as_millis()).unwrap_or(i64::MAX);
    if masters.leader.is_none() {
        return Ok(Model::from_masters(at, &masters));
    }
    let mut operator = cluster.operator();
    let mut responses = responses(&mut operator).await.or_fail(cluster)?;
    let mut state = operator.get_state().await.or_fail(cluster)?;
    responses.masters = masters;
    let tasks = state.get_tasks.take().unwrap_or_default();
    Ok(Model::read(at, &state, tasks, &responses))
}

async fn responses(operator: &mut OperatorClient) -> Result<Responses, CallError> {
    let metrics = Call {
        r#type: Some(Type::GetMetrics.into()),
        ..Call::default()
    };
    Ok(Responses {
        master: operator.get_master().await?,
        roles: GetRoles {
            roles: operator.get_roles().await?,
        },
        quota: operator.get_quota().await?,
        schedule: operator.get_maintenance_schedule().await?,
        maintenance: operator.get_maintenance_status().await?,
        events: operator.get_events(0, None, Duration::ZERO).await?.events,
        // Older masters do not have this call.
        workloads: operator.get_subjects().await.unwrap_or_default(),
        metrics: operator.submit(metrics).await?.get_metrics.unwrap_or_default().metrics,
        ..Responses::default()
    })
}
