//! The shared limits of the scheduler of batch jobs.

use std::any::Any;

use anyhow::{bail, ensure};
use proffer_tests::Caller;

use super::{Check, Row, World};

pub(super) const ROWS: &[Row] = &[
    Row {
        limit: "stored batch jobs",
        check: Check::Cluster {
            exhaust: |world| Box::pin(fill_state(world)),
            works: |world, caller| Box::pin(store_job(world, caller)),
            finding: Some("the stored batch jobs"),
        },
    },
    Row {
        limit: "concurrent requests for batch jobs",
        check: Check::Test {
            file: "sdk/src/internal/tests.rs",
            name: "a_team_at_its_share_waits_while_others_are_served",
        },
    },
    Row {
        limit: "last run numbers",
        check: Check::Test {
            file: "frameworks/jobs/src/queue/tests.rs",
            name: "stored_last_numbers_open_and_are_bounded",
        },
    },
    Row {
        limit: "[results]",
        check: Check::Test {
            file: "agent/src/storage/results/tests.rs",
            name: "a_team_cannot_take_the_room_of_the_others",
        },
    },
    Row {
        limit: "batch jobs with metrics",
        check: Check::Test {
            file: "frameworks/jobs/src/queue/tests/teams.rs",
            name: "the_metrics_omit_only_jobs_of_the_largest_team",
        },
    },
];

/// The number of schedules that exceeds a team's share.
const SCHEDULES_MAX: usize = 16;

/// Submits a schedule that counts as 2 MB.
async fn submit(world: &World, caller: &Caller, number: usize) -> anyhow::Result<(u16, String)> {
    let job = format!("{{name: large-{number}, command: x, array: 1-1000000, schedule: {{cron: '0 0 29 2 *'}}}}");
    caller.http("POST", &world.jobs, "/v1/jobs", &job).await
}

async fn fill_state(world: &World) -> anyhow::Result<Box<dyn Any>> {
    for number in 0..SCHEDULES_MAX {
        let (status, body) = submit(world, &world.teams.b, number).await?;
        if status != 200 {
            ensure!(number > 0 && body.contains("`proffer job rm` frees some"), "{body}");
            world.teams.b.succeed(&["job", "rm", "large-0"]).await?;
            ensure!(submit(world, &world.teams.b, 0).await?.0 == 200);
            return Ok(Box::new(()));
        }
    }
    bail!("no schedule was refused")
}

async fn store_job(world: &World, caller: &Caller) -> anyhow::Result<()> {
    let (status, body) = submit(world, caller, SCHEDULES_MAX).await?;
    ensure!(status == 200, "{body}");
    caller
        .succeed(&["job", "rm", &format!("large-{SCHEDULES_MAX}")])
        .await?;
    if caller.name == world.teams.admin.name {
        for number in 0..SCHEDULES_MAX {
            caller
                .http("DELETE", &world.jobs, &format!("/v1/jobs/large-{number}"), "")
                .await?;
        }
    }
    Ok(())
}
