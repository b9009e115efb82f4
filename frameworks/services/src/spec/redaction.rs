//! Redaction of the fields that need the `read` permission: environments, files, command lines and credentials in URIs.

use std::collections::BTreeMap;

use proffer_proto::redact;
use proffer_sdk::HIDDEN;

use super::{Artifact, AutoscaleTarget, FileSpec, Probe, Run, ServiceSpec, Sidecar};

impl ServiceSpec {
    /// Redacts the specification for callers who have the `list` permission, but not `read`.
    pub(crate) fn hide_contents(&mut self) {
        // Every field is named, so that a new one does not compile until it is either kept or redacted.
        #[rustfmt::skip]
        let Self {
            run, env, artifacts, init, files, annotations, before_stop, members, after_ready, health, readiness,
            autoscale, sidecars,
            id: _, role: _, image: _, instances: _, per_agent: _, cpus: _, mem: _, disk: _, shared_disk: _, limits: _,
            gpus: _, resources: _, ports: _, network: _, port_mappings: _, labels: _, generated: _,
            on_secret_change: _, on_address_change: _, volumes: _, persistence: _, user: _, host_user: _,
            constraints: _, spread: _, affinity: _, drain_seconds: _, stop_signal: _, kill_grace_seconds: _,
            backoff: _, partition: _, container: _, update: _,
        } = self;
        redact_task(run, env, artifacts);
        init.iter_mut().for_each(|step| redact_command(&mut step.run));
        redact_files(files);
        annotations.values_mut().for_each(hide);
        before_stop.iter_mut().for_each(hide);
        members.iter_mut().flat_map(|members| &mut members.gate).for_each(hide);
        after_ready.iter_mut().for_each(|step| hide(&mut step.command));
        health.iter_mut().for_each(|check| redact_probe(&mut check.probe));
        readiness.iter_mut().for_each(|check| redact_probe(&mut check.probe));
        match autoscale.as_mut().map(|autoscale| &mut autoscale.target) {
            Some(AutoscaleTarget::Metric(metric)) => metric.path = redact::uri(&metric.path),
            Some(AutoscaleTarget::Cpu(_)) | None => {}
        }
        for sidecar in sidecars {
            #[rustfmt::skip]
            let Sidecar { run, env, artifacts, files, health, readiness, name: _, image: _, cpus: _, mem: _, disk: _, optional: _, container: _ } = sidecar;
            redact_task(run, env, artifacts);
            redact_files(files);
            health.iter_mut().for_each(|check| redact_probe(&mut check.probe));
            readiness.iter_mut().for_each(|check| redact_probe(&mut check.probe));
        }
    }
}

fn redact_files(files: &mut [FileSpec]) {
    let inline = files.iter_mut().filter(|file| file.secret.is_none());
    inline.for_each(|file| hide(&mut file.content));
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
        Probe::Http { path, headers, .. } => {
            *path = redact::uri(path);
            headers.values_mut().for_each(hide);
        }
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
              files: [{{path: a, content: MARKER}}], readiness: {{http: {{port: http, path: '/up?key=MARKER', headers: {{A: MARKER}}}}}},
              annotations: {{a: MARKER}}, before_stop: MARKER, members: {{gate: MARKER}}, after_ready: [{{name: a, command: MARKER}}],
              sidecars: [{{name: b, image: app, arguments: [MARKER], {task},
                files: [{{path: a, content: MARKER}}], readiness: {{command: MARKER}}}}]}}"
        );
        let mut spec = ServiceSpec::from_yaml(&text).unwrap();
        let scaled = "{id: a, command: x, ports: [{name: http}],
            autoscale: {min: 1, max: 2, metric: {port: http, path: '/load?key=MARKER', target: 1}}}";
        spec.autoscale = ServiceSpec::from_yaml(scaled).unwrap().autoscale;
        spec.hide_contents();
        let shown = serde_json::to_string(&spec).unwrap();
        assert!(!shown.contains("MARKER"), "{shown}");
        assert!(shown.contains("http://h/f") && shown.contains("/up"), "{shown}");
    }
}
