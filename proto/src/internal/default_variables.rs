//! The *default variables* of a task: those that its scheduler generates, such as `PORT`.
//!
//! In the host's network they override all others. In a container's own network, the image's and the user's override
//! them. Only the agent knows the image and the network, so a task carries both values: a default is the last variable
//! of its name, and a label lists these names. Agents before 0.1.4 ignore the label, and use the last value.

use crate::output_labels::value;
use crate::v1::{Label, TaskInfo, environment::Variable};

const LABEL: &str = "proffer/default-variables";

/// Sets a default variable of the task's command. The task must already have its image and the user's variables.
pub fn set(task: &mut TaskInfo, name: &str, text: String) {
    let listed = position(task, name);
    let Some(command) = &mut task.command else { return };
    let variables = &mut command.environment.get_or_insert_default().variables;
    let variable = Variable {
        name: name.to_owned(),
        value: Some(text),
        ..Variable::default()
    };
    if let Some(index) = listed {
        variables[index] = variable;
        return;
    }

    let is_set_by_user = variables.iter().any(|other| other.name == name);
    variables.push(variable);
    let has_image = task.container.as_ref().is_some_and(|container| {
        container.docker.is_some() || container.mesos.as_ref().is_some_and(|mesos| mesos.image.is_some())
    });
    if is_set_by_user || has_image {
        list(&mut task.labels.get_or_insert_default().labels, name);
    }
}

/// Returns the index of the default with this name among the variables of the task's command.
pub fn position(task: &TaskInfo, name: &str) -> Option<usize> {
    value(task.labels.as_ref(), LABEL)?
        .split(',')
        .find(|listed| *listed == name)?;
    let variables = &task.command.as_ref()?.environment.as_ref()?.variables;
    variables.iter().rposition(|variable| variable.name == name)
}

fn list(labels: &mut Vec<Label>, name: &str) {
    match labels.iter_mut().find(|label| label.key == LABEL) {
        Some(label) => label.value = Some(format!("{},{name}", label.value())),
        None => labels.push(Label {
            key: LABEL.to_owned(),
            value: Some(name.to_owned()),
        }),
    }
}
