//! The resources that `proffer run` requests, and its limits.

use std::collections::BTreeMap;

use proffer_sdk::Task;

use crate::commands::name_and_value;
use crate::exit::Failure;

#[derive(Debug, clap::Args)]
pub(super) struct ResourceArgs {
    /// CPUs for the command.
    #[arg(long, default_value_t = 1.0, value_name = "NUMBER", value_parser = amount)]
    cpus: f64,
    /// Memory for the command, such as 256MiB or 2GiB; a plain number is in MiB.
    #[arg(long, default_value = "256MiB", value_name = "SIZE", value_parser = mebibytes)]
    mem: f64,
    /// CPUs that the command may use if they are idle; by default --cpus.
    #[arg(long, value_name = "NUMBER", value_parser = amount)]
    cpus_limit: Option<f64>,
    /// Memory at which the command is killed; by default --mem.
    #[arg(long, value_name = "SIZE", value_parser = mebibytes)]
    mem_limit: Option<f64>,
    /// GPUs for the command.
    #[arg(long, default_value_t = 0, value_name = "NUMBER")]
    gpus: u16,
    /// Amount of another scalar resource, such as `licenses=1`, or `disk` in MiB; can be repeated.
    #[arg(long, value_name = "NAME=AMOUNT", value_parser = resource)]
    resource: Vec<(String, f64)>,
}

impl ResourceArgs {
    pub(super) fn validate(&self) -> Result<(), Failure> {
        for (name, request, limit) in self.limits() {
            if limit < request {
                let unit = if name == "mem" { " MiB" } else { "" };
                let text = format!("--{name}-limit is {limit}{unit}, less than --{name}, which is {request}{unit}");
                return Err(Failure::usage(text));
            }
        }
        Ok(())
    }

    /// The name, request and limit of each resource that has a limit.
    fn limits(&self) -> impl Iterator<Item = (&'static str, f64, f64)> {
        let all = [("cpus", self.cpus, self.cpus_limit), ("mem", self.mem, self.mem_limit)];
        { all.into_iter() }.filter_map(|(name, request, limit)| Some((name, request, limit?)))
    }

    /// Sets the task's CPUs, memory and limits.
    pub(super) fn apply(&self, task: Task) -> Task {
        let task = task.cpus(self.cpus).mem(self.mem);
        self.limits()
            .fold(task, |task, (name, _, limit)| task.limit(name, limit))
    }

    /// The requested resources besides CPUs and memory.
    pub(super) fn others(&self) -> BTreeMap<String, f64> {
        let gpus = (self.gpus > 0).then(|| ("gpus".to_owned(), self.gpus.into()));
        self.resource.iter().cloned().chain(gpus).collect()
    }

    /// The same request as fields of a job.
    #[cfg(feature = "jobs")]
    pub(super) fn to_job_fields(&self) -> serde_json::Value {
        let mut others: BTreeMap<String, f64> = self.resource.iter().cloned().collect();
        let disk = others.remove("disk");
        let limits: BTreeMap<&str, f64> = self.limits().map(|(name, _, limit)| (name, limit)).collect();
        serde_json::json!({
            "cpus": self.cpus, "mem": self.mem, "gpus": self.gpus, "disk": disk, "limits": limits, "resources": others,
        })
    }

    /// All requested resources, as `cpus:1;mem:256`.
    pub(super) fn to_text(&self) -> String {
        let others = self.others().into_iter();
        let others: String = others.map(|(name, amount)| format!(";{name}:{amount}")).collect();
        format!("cpus:{};mem:{}{others}", self.cpus, self.mem)
    }
}

fn amount(text: &str) -> Result<f64, String> {
    let number = text
        .parse()
        .ok()
        .filter(|amount: &f64| amount.is_finite() && *amount > 0.0);
    number.ok_or_else(|| "expected a number above 0, such as 0.5".into())
}

/// Parses a size and returns it in MiB.
fn mebibytes(text: &str) -> Result<f64, String> {
    let size = match text.parse::<f64>() {
        Ok(size) => size,
        Err(_) => proffer_settings::bytes(text)? as f64 / f64::from(1 << 20),
    };
    let is_size = size.is_finite() && size > 0.0;
    is_size
        .then_some(size)
        .ok_or_else(|| "expected a size such as 256MiB or 2GiB".into())
}

fn resource(text: &str) -> Result<(String, f64), String> {
    let (name, value) = name_and_value(text)?;
    let amount = match name.as_str() {
        "cpus" | "mem" | "gpus" => return Err(format!("this resource has its own flag; use --{name}")),
        "ports" => return Err("use --port or --publish".into()),
        _ if !name.chars().all(|c| c.is_ascii_alphanumeric() || "_-./".contains(c)) => {
            return Err("expected a name of letters, digits and `_-./`".into());
        }
        "disk" => mebibytes(&value)?,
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
        Ok(args.to_text())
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
            ("--cpus-limit=0.5", "less than --cpus, which is 1"),
            ("--mem=1GiB --mem-limit=512", "is 512 MiB, less than --mem"),
            ("--gpus=0.5", "--gpus"),
            ("--resource=gpus=1", "use --gpus"),
            ("--resource=a;b=1", "expected a name"),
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
            assert_eq!(mebibytes(text), Ok(expected), "{text}");
        }
        for bad in ["", "MiB", "-1", "0", "1 quart", "1G", "inf"] {
            assert!(mebibytes(bad).is_err(), "{bad}");
        }
    }
}
