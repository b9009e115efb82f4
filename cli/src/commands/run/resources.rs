//! The resources that `proffer run` requests, and its limits.

use std::collections::BTreeMap;

use proffer_task_spec::resources::{Limits, parse_cpus, parse_size};
use proffer_task_spec::task_resources::TaskResources;

use crate::commands::name_and_value;
use crate::exit::Failure;

#[derive(Debug, clap::Args)]
pub(super) struct ResourceArgs {
    /// CPUs for the command.
    #[arg(long, default_value_t = 1.0, value_name = "NUMBER", value_parser = amount)]
    cpus: f64,
    /// Memory for the command, such as 256MiB or 2GiB; a plain number is in MiB.
    #[arg(long, default_value = "256MiB", value_name = "SIZE", value_parser = parse_size)]
    mem: f64,
    /// Disk space for the command's working directory, such as 10GiB.
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    disk: Option<f64>,
    /// CPUs that the command may use if they are idle; by default --cpus.
    #[arg(long, value_name = "NUMBER", value_parser = amount)]
    cpus_limit: Option<f64>,
    /// Memory at which the command is killed; by default --mem.
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    mem_limit: Option<f64>,
    /// GPUs for the command.
    #[arg(long, default_value_t = 0, value_name = "NUMBER")]
    gpus: u32,
    /// Amount of another scalar resource, such as `licenses=1`; can be repeated.
    #[arg(long, value_name = "NAME=AMOUNT", value_parser = resource)]
    resource: Vec<(String, f64)>,
}

impl ResourceArgs {
    pub(super) fn validate(&self) -> Result<(), Failure> {
        if self.disk.is_some() && self.resource.iter().any(|(name, _)| name == "disk") {
            return Err(Failure::usage(
                "--disk and --resource disk are both set; use one of them",
            ));
        }
        let Some(mut problem) = self.to_spec().validate().0.into_iter().next() else {
            return Ok(());
        };
        problem.field = match problem.field.split_once('.') {
            Some(("limits", name)) => format!("--{name}-limit"),
            Some((_, name)) => format!("--resource {name}"),
            None if problem.field == "resources" => "--resource".to_owned(),
            None => format!("--{}", problem.field),
        };
        Err(Failure::usage(problem))
    }

    pub(super) fn to_spec(&self) -> TaskResources {
        let mut resources: BTreeMap<String, f64> = self.resource.iter().cloned().collect();
        TaskResources {
            cpus: self.cpus,
            mem: self.mem,
            disk: resources.remove("disk").or(self.disk),
            limits: Limits {
                cpus: self.cpus_limit,
                mem: self.mem_limit,
            },
            gpus: self.gpus,
            resources,
        }
    }
}

fn amount(text: &str) -> Result<f64, String> {
    let number = parse_cpus(text).ok().filter(|amount| *amount > 0.0);
    // The masters count in thousandths.
    number
        .map(|amount| amount.max(0.001))
        .ok_or_else(|| "expected a number above 0, such as 0.5".into())
}

fn resource(text: &str) -> Result<(String, f64), String> {
    let (name, value) = name_and_value(text)?;
    let amount = match name.as_str() {
        "cpus" | "mem" | "gpus" => return Err(format!("this resource has its own flag; use --{name}")),
        "ports" => return Err("use --port or --publish".into()),
        "disk" => parse_size(&value)?,
        _ => amount(&value)?,
    };
    Ok((name, amount))
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, FromArgMatches as _};

    use super::*;

    fn parse(line: &str) -> Result<String, String> {
        let command = ResourceArgs::augment_args(clap::Command::new("run").no_binary_name(true));
        let matches = command.try_get_matches_from(line.split(' '));
        let args = ResourceArgs::from_arg_matches(&matches.map_err(|error| error.to_string())?).unwrap();
        args.validate().map_err(|failure| failure.message)?;
        Ok(args.to_spec().to_text(0))
    }

    #[test]
    fn requests_are_collected_and_limits_checked() {
        assert_eq!(
            parse("--gpus=0 --cpus-limit=1 --mem-limit=1GiB").unwrap(),
            "cpus:1;mem:256"
        );
        assert_eq!(
            parse("--gpus=2 --resource=licenses=0.5 --resource=disk=1GiB").unwrap(),
            "cpus:1;mem:256;disk:1024;gpus:2;licenses:0.5"
        );
        for (line, problem) in [
            (
                "--cpus-limit=0.5",
                "`--cpus-limit` is 0.5; accepted: at least the request",
            ),
            ("--mem=1GiB --mem-limit=512", "`--mem-limit` is 512"),
            ("--disk=1 --resource=disk=2", "use one of them"),
            ("--gpus=0.5", "--gpus"),
            ("--resource=gpus=1", "use --gpus"),
            ("--resource=a;b=1", "`--resource` has the name"),
            ("--resource=licenses=0", "above 0"),
        ] {
            let message = parse(line).unwrap_err();
            assert!(message.contains(problem), "{message}");
        }
    }

    #[test]
    fn sizes_are_read_with_and_without_units() {
        for (text, expected) in [
            ("256MiB", 256.0),
            ("2GiB", 2048.0),
            ("512KiB", 0.5),
            ("64", 64.0),
            ("1.5GiB", 1536.0),
        ] {
            assert_eq!(parse_size(text), Ok(expected), "{text}");
        }
        for bad in ["", "MiB", "-1", "0", "1 quart", "1G", "inf"] {
            assert!(parse_size(bad).is_err(), "{bad}");
        }
    }
}
