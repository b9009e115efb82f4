//! The flags for devices, isolator modules and I/O limits.

use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use proffer_proto::v1;

use super::Error;
use crate::container::cdi;
use crate::spec::{BUILT_IN_RESOURCES, CdiSelector, DeviceUnit, Discovery, GPUS, IoMax, Policy};

/// The flags for the sources of devices and modules.
#[derive(Debug, Clone, clap::Args)]
pub struct DiscoveryArgs {
    /// Directories of CDI specifications, whose devices the agent offers. Empty for none
    ///
    /// A device in a later directory replaces one of the same name.
    #[arg(
        long,
        env = "PROFFER_AGENT_CDI_SPEC_DIRS",
        value_delimiter = ',',
        default_value = "/etc/cdi,/var/run/cdi",
        value_name = "DIR,..."
    )]
    pub cdi_spec_dirs: Vec<String>,
    /// Directory of isolator modules. Empty for none
    #[arg(
        long,
        env = "PROFFER_AGENT_MODULE_DIR",
        default_value = "/etc/proffer/modules",
        value_name = "DIR"
    )]
    pub module_dir: String,
    /// Timeout for each call of an isolator module
    #[arg(
        long,
        env = "PROFFER_AGENT_MODULE_TIMEOUT",
        default_value = "10s",
        value_name = "DURATION",
        value_parser = proffer_settings::duration
    )]
    pub module_timeout: Duration,
}

/// Parses `--devices`. Returns the devices that the flag lists by their `/dev` nodes, and the settings for discovering
/// all other devices.
pub(super) fn resolve(
    specs: &[String],
    args: &DiscoveryArgs,
    resources: &[v1::Resource],
) -> Result<(Vec<DeviceUnit>, Discovery), Error> {
    let (mut units, mut cdi_devices) = (Vec::new(), Vec::new());
    for text in specs.iter().filter(|text| !text.is_empty()) {
        match cdi_selector(text) {
            Some(selector) => cdi_devices.push(selector),
            None => units.push(unit(text)?),
        }
    }
    let absolute = |flag: &'static str, paths: &[String]| {
        let paths = paths.iter().filter(|path| !path.is_empty());
        let paths = paths.map(|path| std::path::absolute(path).map_err(|error| Error::new(flag, error.to_string())));
        paths.collect::<Result<Vec<_>, _>>()
    };
    if args.module_timeout.is_zero() {
        return Err(Error::new("module-timeout", "must be greater than 0"));
    }
    let names_gpus = specs.iter().any(|text| text.split('=').next() == Some(GPUS));
    let offers_gpus = resources.iter().any(|resource| resource.name == GPUS);
    let discovery = Discovery {
        cdi_dirs: absolute("cdi-spec-dirs", &args.cdi_spec_dirs)?,
        cdi_devices,
        nvidia_dev: (offers_gpus && !names_gpus).then(|| PathBuf::from("/dev")),
        module_dir: absolute("module-dir", std::slice::from_ref(&args.module_dir))?.pop(),
        module_timeout: args.module_timeout,
    };
    Ok((units, discovery))
}

/// Checks that `--resources` offers no more devices than were found. `count` returns that number for a resource.
pub(crate) fn check_offered(
    resources: &[v1::Resource],
    policy: &Policy,
    count: impl Fn(&str) -> usize,
) -> Result<(), Error> {
    let named = policy.devices.iter().map(|unit| unit.resource.as_str());
    let selected = policy.discovery.cdi_devices.iter();
    let names = named.chain(selected.map(|selector| selector.resource.as_str()));
    for name in names.chain([GPUS]) {
        // Counts both unreserved and reserved resources.
        let offered = resources.iter().filter(|resource| resource.name == name);
        let amounts = offered.map(|offered| offered.scalar.as_ref().map_or(f64::NAN, |scalar| scalar.value));
        let (amount, count) = (amounts.sum::<f64>(), count(name));
        if amount.fract() != 0.0 || amount.is_nan() || amount > count as f64 {
            let problem = format!(
                "{name}: {amount} cannot be offered, because the agent knows {count} devices of that name; name more with \
                 --devices {name}=/dev/NODE"
            );
            return Err(Error::new("resources", problem));
        }
    }
    Ok(())
}

/// Returns the effective settings as names and values.
pub(super) fn flags(policy: &Policy) -> [(&'static str, String); 4] {
    let discovery = &policy.discovery;
    let named = policy.devices.iter().map(DeviceUnit::to_string);
    let devices: Vec<_> = named
        .chain(discovery.cdi_devices.iter().map(CdiSelector::to_string))
        .collect();
    [
        ("devices", devices.join(",")),
        ("cdi-spec-dirs", super::paths(&discovery.cdi_dirs)),
        ("module-dir", super::paths(discovery.module_dir.as_slice())),
        ("module-timeout", super::seconds(discovery.module_timeout)),
    ]
}

/// Splits `NAME=REST`, if `NAME` can be the resource of a device.
fn split_resource(text: &str) -> Option<(&str, &str)> {
    (text.split_once('=')).filter(|(resource, _)| !resource.is_empty() && !BUILT_IN_RESOURCES.contains(resource))
}

/// Parses `NAME=VENDOR/CLASS[=DEVICE]`.
fn cdi_selector(text: &str) -> Option<CdiSelector> {
    let (resource, rest) = split_resource(text)?;
    let (kind, name) = rest
        .split_once('=')
        .map_or((rest, None), |(kind, name)| (kind, Some(name)));
    // `dev/fpga0` is a mistyped path. Vendors are domain names.
    let is_valid = cdi::is_kind(kind) && !kind.starts_with("dev/") && name.is_none_or(cdi::is_device_name);
    is_valid.then(|| CdiSelector {
        resource: resource.to_owned(),
        kind: kind.to_owned(),
        name: name.map(str::to_owned),
    })
}

/// Parses `NAME=/dev/node[+/dev/node…]`.
fn unit(text: &str) -> Result<DeviceUnit, Error> {
    let invalid = |problem: String| Error::new("devices", format!("`{text}`: {problem}"));
    let expected = "expected NAME=/dev/NODE, with further nodes of the same device after a +, or NAME=CDI_KIND";
    let (resource, nodes) = split_resource(text).ok_or_else(|| invalid(expected.into()))?;
    let nodes: Vec<PathBuf> = nodes.split('+').map(PathBuf::from).collect();
    for node in &nodes {
        let below_dev = node.starts_with("/dev") && !node.components().any(|part| part.as_os_str() == "..");
        if !below_dev {
            return Err(invalid(format!("{} is not below /dev", node.display())));
        }
        let kind = node
            .metadata()
            .map_err(|error| invalid(format!("{}: {error}", node.display())))?;
        if !kind.file_type().is_char_device() && !kind.file_type().is_block_device() {
            return Err(invalid(format!("{} is not a device", node.display())));
        }
    }
    Ok(DeviceUnit {
        resource: resource.to_owned(),
        nodes,
    })
}

/// Parses `/dev/DISK:KEY=VALUE[:KEY=VALUE…]` entries.
pub(super) fn io_max(texts: &[String]) -> Result<Vec<IoMax>, Error> {
    texts
        .iter()
        .filter(|text| !text.is_empty())
        .map(|text| parse_io_max(text))
        .collect()
}

fn parse_io_max(text: &str) -> Result<IoMax, Error> {
    let invalid = |problem: &str| Error::new("io-max", format!("`{text}`: {problem}"));
    let mut parts = text.split(':');
    let path = Path::new(parts.next().unwrap_or_default());
    let metadata = path.metadata().map_err(|error| invalid(&error.to_string()))?;
    if !metadata.file_type().is_block_device() {
        return Err(invalid("is not a block device"));
    }
    let device = metadata.rdev();
    let device = format!("{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
    if Path::new("/sys/dev/block").join(&device).join("partition").exists() {
        return Err(invalid(
            "is a partition; name the whole disk, as the kernel limits only that",
        ));
    }
    let mut limit = IoMax {
        device,
        ..IoMax::default()
    };
    for part in parts {
        let expected = "expected /dev/DISK:KEY=NUMBER… with the keys rbps, wbps, riops, wiops";
        let (key, value) = part.split_once('=').ok_or_else(|| invalid(expected))?;
        let value: u64 = value
            .parse()
            .ok()
            .filter(|value| *value > 0)
            .ok_or_else(|| invalid(expected))?;
        match key {
            "rbps" => limit.read_bytes = Some(value),
            "wbps" => limit.write_bytes = Some(value),
            "riops" => limit.read_operations = Some(value),
            "wiops" => limit.write_operations = Some(value),
            _ => return Err(invalid(expected)),
        }
    }
    Ok(limit)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::syntax;

    fn policy(devices: &[&str], resources: &str) -> Result<Policy, Error> {
        let args = DiscoveryArgs {
            cdi_spec_dirs: vec![String::new()],
            module_dir: String::new(),
            module_timeout: Duration::from_secs(1),
        };
        let specs: Vec<String> = devices.iter().map(|text| (*text).to_owned()).collect();
        let (devices, discovery) = resolve(&specs, &args, &syntax::resources(resources)?)?;
        Ok(Policy {
            devices,
            discovery,
            ..Policy::default()
        })
    }

    #[test]
    fn gpus_are_detected_only_where_they_are_offered_and_not_named() {
        let detects = |devices, resources| policy(devices, resources).unwrap().discovery.nvidia_dev.is_some();
        assert!(detects(&[], "gpus:2"));
        assert!(!detects(&[], "cpus:3") && !detects(&["gpus=/dev/null"], "gpus:1"));
        assert!(syntax::resources("gpus:0.5").is_err());
        let check = |text| check_offered(&syntax::resources(text).unwrap(), &Policy::default(), |_| 2);
        assert!(check("cpus:3").is_ok() && check("gpus:2").is_ok());
        assert!(check("gpus:1;gpus(a):2").is_err());
    }

    #[test]
    fn devices_are_named_by_nodes_or_by_cdi() {
        let specs = [
            "fpgas=/dev/null+/dev/zero",
            "gpus=intel.com/gpu",
            "small=nvidia.com/gpu=0:1",
        ];
        assert_eq!(flags(&policy(&specs, "cpus:1").unwrap())[0].1, specs.join(","));
        for bad in [
            "fpgas",
            "=/dev/null",
            "cpus=/dev/null",
            "f=/etc/passwd",
            "f=/dev/../etc/passwd",
            "f=/dev/none",
            "f=dev/null",
            "f=a.com/b=",
        ] {
            let invalid = policy(&[bad], "cpus:1").unwrap_err();
            assert!(invalid.to_string().starts_with("--devices"), "{bad}");
        }
    }

    #[test]
    fn a_limit_of_what_is_no_disk_is_refused() {
        for bad in ["/dev/null:rbps=1", "/dev/none:rbps=1", ""] {
            assert_eq!(io_max(&[bad.to_owned()]).is_err(), !bad.is_empty(), "{bad}");
        }
    }
}
