//! Help texts of the common flags for a scheduler that runs workloads of several roles and users.

use clap::Arg;

/// Rewrites the help of `--role`, `--user` and `--failover-timeout` in a scheduler's own terms. Pass the result to clap's `mut_args`.
///
/// `workloads` and `tasks` are the plural nouns to use in the help, as in `workload_help("jobs", "workers")`.
pub fn workload_help(workloads: &'static str, tasks: &'static str) -> impl Fn(Arg) -> Arg {
    move |flag| {
        let help = match flag.get_id().as_str() {
            "role" => format!("Default role for {workloads}"),
            "user" => format!("Default user for the {tasks} of {workloads}; the user of this process if unset"),
            "failover_timeout" => format!("How long {tasks} keep running without a scheduler; `none` for no limit"),
            _ => return flag,
        };
        flag.help(help)
    }
}
