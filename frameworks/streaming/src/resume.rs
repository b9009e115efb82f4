//! The transport of a [`Resume`] from the scheduler to the workers: the consent to lose state, and reload requests.
//!
//! A worker of an older release would ignore the variable, and restore state that does not fit its script. So the
//! script of an attempt that migrates state ends with a *guard*: a statement that no planner accepts. Only workers that
//! can migrate remove it. A reset has a second guard, because release 0.1.3 removes one, and cannot reset.

use proffer_stream_engine::update::Resume;

use crate::assignment::Program;

/// The environment variable that holds the [`Resume`] as JSON. Older schedulers do not set it.
pub(crate) const VARIABLE: &str = "PROFFER_STREAM_RESUME";

/// An older worker quotes the setting's name in its error.
const GUARD: &str = "\n;SET this_change_needs_a_newer_worker = 1;";

pub(crate) fn add_guard(program: &mut Program) {
    if let Program::Sql(script) | Program::UpdatingSql(script) = program {
        script.push_str(GUARD);
    }
}

pub(crate) fn remove_guard(program: &mut Program) {
    if let Program::Sql(script) | Program::UpdatingSql(script) = program {
        script.truncate(script.trim_end_matches(GUARD).len());
    }
}

pub(crate) fn from_environment() -> Result<Resume, String> {
    match std::env::var(VARIABLE) {
        Ok(text) => serde_json::from_str(&text).map_err(|error| format!("{VARIABLE}: {error}")),
        Err(_) => Ok(Resume::default()),
    }
}

/// The environment variables with other scripts of the job, whose sinks may have staged output. Each script has its own,
/// because a variable is limited to 128 KiB.
pub(crate) const FORMER_SCRIPT_VARIABLES: [&str; 3] = [
    "PROFFER_STREAM_FORMER_SCRIPT_1",
    "PROFFER_STREAM_FORMER_SCRIPT_2",
    "PROFFER_STREAM_FORMER_SCRIPT_3",
];

pub(crate) fn former_scripts() -> Vec<Program> {
    let read = |name: &&str| serde_json::from_str(&std::env::var(name).ok()?).ok();
    FORMER_SCRIPT_VARIABLES.iter().filter_map(read).collect()
}

#[cfg(test)]
mod tests {
    use proffer_stream_engine::sql;

    use super::*;

    #[test]
    fn a_guarded_script_cannot_be_planned_until_the_guard_is_removed() {
        let script = "CREATE SOURCE s (n BIGINT) WITH (connector = 'generator', kind = 'sequence');
                      CREATE SINK o WITH (connector = 'blackhole') AS SELECT n FROM s -- no semicolon";
        let error = sql::plan_accepted(&format!("{script}{GUARD}")).unwrap_err().to_string();
        assert!(error.contains("needs_a_newer_worker"), "{error}");
        let mut program = Program::UpdatingSql(script.to_owned());
        add_guard(&mut program);
        add_guard(&mut program);
        for _ in 0..2 {
            remove_guard(&mut program);
            assert_eq!(program, Program::UpdatingSql(script.to_owned()));
        }
    }
}
