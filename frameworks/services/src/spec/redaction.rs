//! Redaction of the fields that need the `read` permission: environments, files, command lines and credentials in URIs.

use std::collections::BTreeMap;

use proffer_proto::redact;
use proffer_sdk::HIDDEN;

use super::{Artifact, Probe, Run, ServiceSpec};

impl ServiceSpec {
    /// Redacts the specification for callers who have the `list` permission, but not `read`.
    pub(crate) fn hide_contents(&mut self) {
        redact_task(&mut self.run, &mut self.env, &mut self.artifacts);
        self.init.iter_mut().for_each(|step| redact_command(&mut step.run));
        let inline = self.files.iter_mut().filter(|file| file.secret.is_none());
        inline.for_each(|file| hide(&mut file.content));
        self.annotations.values_mut().for_each(hide);
        self.before_stop.iter_mut().for_each(hide);
        self.members
            .iter_mut()
            .flat_map(|members| &mut members.gate)
            .for_each(hide);
        self.after_ready.iter_mut().for_each(|step| hide(&mut step.command));
        self.health.iter_mut().for_each(|check| redact_probe(&mut check.probe));
        self.readiness
            .iter_mut()
            .for_each(|check| redact_probe(&mut check.probe));
        for sidecar in &mut self.sidecars {
            redact_task(&mut sidecar.run, &mut sidecar.env, &mut sidecar.artifacts);
            sidecar
                .health
                .iter_mut()
                .for_each(|check| redact_probe(&mut check.probe));
        }
    }
}

fn redact_task(command: &mut Run, env: &mut BTreeMap<String, String>, artifacts: &mut [Artifact]) {
    redact_command(command);
    env.values_mut().for_each(hide);
    for artifact in artifacts {
        artifact.uri = redact::uri(&artifact.uri);
    }
}

fn redact_command(run: &mut Run) {
    match run {
        Run::Command(line) => hide(line),
        Run::Argv(words) | Run::Arguments(words) => words.iter_mut().for_each(hide),
    }
}

fn redact_probe(probe: &mut Probe) {
    match probe {
        Probe::Command(line) => hide(line),
        Probe::Http { path, .. } => *path = redact::uri(path),
        Probe::Tcp { .. } | Probe::Grpc { .. } => {}
    }
}

fn hide(text: &mut String) {
    HIDDEN.clone_into(text);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_content_is_left() {
        let task = "env: {A: MARKER}, artifacts: [{uri: 'http://h/f?sig=MARKER'}], health: {command: MARKER}";
        let text = format!(
            "{{id: web, command: MARKER, {task}, ports: [{{name: http}}], init: [{{name: a, argv: [x, MARKER]}}],
              files: [{{path: a, content: MARKER}}], readiness: {{http: {{port: http, path: '/up?key=MARKER'}}}},
              annotations: {{a: MARKER}}, before_stop: MARKER, members: {{gate: MARKER}}, after_ready: [{{name: a, command: MARKER}}],
              sidecars: [{{name: b, image: app, arguments: [MARKER], {task}}}]}}"
        );
        let mut spec = ServiceSpec::from_yaml(&text).unwrap();
        spec.hide_contents();
        let shown = serde_json::to_string(&spec).unwrap();
        assert!(!shown.contains("MARKER"), "{shown}");
        assert!(shown.contains("http://h/f") && shown.contains("/up"), "{shown}");
    }
}
