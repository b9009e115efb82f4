//! The `dependencies` of applications and groups, which order their deployment.
//!
//! As in Marathon, a dependency orders only applications that are deployed together. Here, that means the applications
//! in one document.

use std::collections::BTreeSet;
use std::sync::Arc;

use proffer_proto::Rejection;

use super::super::fields::FieldReader;
use super::ids;

/// The dependencies of one application or group. The applications of a group share them.
#[derive(Debug)]
pub(super) struct Dependencies {
    /// The ids of applications and groups as written, which may be relative.
    targets: Vec<String>,
    /// The absolute id of the application or group that declares them.
    owner: String,
}

/// Returns `None` if there are no dependencies.
pub(super) fn read(fields: &mut FieldReader, owner: &str) -> Option<Arc<Dependencies>> {
    let targets: Vec<String> = fields.nullable("dependencies", "a list of ids")?;
    let owner = owner.to_owned();
    (!targets.is_empty()).then(|| Arc::new(Dependencies { targets, owner }))
}

impl Dependencies {
    /// Returns the absolute ids of the targets that are among `applications`. A relative id starts at the owner, or else
    /// at the owner's group.
    fn resolve(&self, applications: &BTreeSet<&str>) -> Vec<String> {
        let bases = [self.owner.clone(), ids::absolute("..", &self.owner)];
        let resolve = |target: &String| {
            let mut candidates = bases.iter().map(|base| ids::absolute(target, base));
            candidates.find(|id| contains(applications, id))
        };
        self.targets.iter().filter_map(resolve).collect()
    }
}

/// Returns true if `id` is one of the applications, or a group with one of them.
fn contains(applications: &BTreeSet<&str>, id: &str) -> bool {
    let prefix = format!("{}/", id.trim_end_matches('/'));
    let first_below = applications.range(prefix.as_str()..).next();
    applications.contains(id) || first_below.is_some_and(|other| other.starts_with(&prefix))
}

/// Takes the id and dependencies of each application, and returns its *stage* in the deployment order. The stage is 0
/// without dependencies, and otherwise one more than the highest stage among the dependencies.
pub(super) fn stages(applications: &[(&str, &[Arc<Dependencies>])]) -> Result<Vec<usize>, Rejection> {
    let all: BTreeSet<&str> = applications.iter().map(|(id, _)| *id).collect();
    let resolve = |list: &[Arc<Dependencies>]| list.iter().flat_map(|one| one.resolve(&all)).collect();
    let targets: Vec<Vec<String>> = applications.iter().map(|(_, list)| resolve(list)).collect();
    let mut stages = vec![0; applications.len()];
    let mut waiting: Vec<usize> = (0..applications.len()).collect();
    while let Some(&first) = waiting.first() {
        let undeployed: BTreeSet<&str> = waiting.iter().map(|&index| applications[index].0).collect();
        let count = waiting.len();
        waiting.retain(|&index| targets[index].iter().any(|target| contains(&undeployed, target)));
        if waiting.len() == count {
            let problem = format!("form a cycle, so {} can never start", applications[first].0);
            return Err(Rejection::new("dependencies", problem, "dependencies without a cycle"));
        }
        for &index in &waiting {
            stages[index] += 1;
        }
    }
    Ok(stages)
}
