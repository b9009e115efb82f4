//! Checker for gang scheduling: all launched members of a gang are launched in one driver iteration of one master, and
//! they reach the gang's minimum.

use std::collections::BTreeMap;

use proffer_proto::v1::FrameworkId;
use proffer_proto::v1::scheduler::call::accept::Gang;

use super::Violation;
use crate::sim::wire::TaskKey;

const NAME: &str = "gangs_whole";

#[derive(Debug)]
struct GangLaunches {
    name: String,
    minimum: usize,
    /// Members launched in this iteration.
    now: usize,
    is_launched: bool,
}

#[derive(Debug, Default)]
pub(crate) struct GangsAtomic {
    gangs: Vec<GangLaunches>,
    members: BTreeMap<TaskKey, usize>,
    /// The gangs with launches in this iteration.
    touched: Vec<usize>,
}

impl GangsAtomic {
    /// Records a gang that a framework submits.
    pub(crate) fn asked(&mut self, framework: &FrameworkId, gang: &Gang) {
        let members = gang
            .members
            .iter()
            .map(|info| (framework.clone(), info.task_id.clone()));
        let number = self.gangs.len();
        self.members.extend(members.map(|key| (key, number)));
        self.gangs.push(GangLaunches {
            name: gang.id.clone(),
            minimum: gang.minimum.map_or(gang.members.len(), |minimum| minimum as usize),
            now: 0,
            is_launched: false,
        });
    }

    /// Records a task launch.
    pub(crate) fn launched(&mut self, key: &TaskKey) {
        if let Some(number) = self.members.get(key) {
            self.gangs[*number].now += 1;
            self.touched.push(*number);
        }
    }

    /// Checks the launches of a finished driver iteration.
    pub(crate) fn turn_ended(&mut self) -> Result<(), Violation> {
        for number in std::mem::take(&mut self.touched) {
            let gang = &mut self.gangs[number];
            let count = std::mem::take(&mut gang.now);
            if count == 0 {
                continue;
            }
            if gang.is_launched || count < gang.minimum {
                let what = format!(
                    "{count} members of gang {} are launched, which needs {} at once; some before: {}",
                    gang.name, gang.minimum, gang.is_launched
                );
                return Err(Violation::new(NAME, what));
            }
            gang.is_launched = true;
        }
        Ok(())
    }

    /// The number of launched gangs.
    pub(crate) fn count(&self) -> u64 {
        self.gangs.iter().filter(|gang| gang.is_launched).count() as u64
    }
}
