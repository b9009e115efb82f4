//! The resources of an instance.

use proffer_task_spec::resources;

use super::ServiceSpec;
use super::problems::Problems;

impl ServiceSpec {
    /// All scalar resources of an instance, including its sidecars. Persistent volumes are not included.
    pub fn scalars(&self) -> Vec<(&str, f64)> {
        let total = self.total();
        let mut scalars = vec![("cpus", total.cpus), ("mem", total.mem)];
        scalars.extend(total.disk.map(|disk| ("disk", disk)));
        scalars.extend(self.extended_resources());
        scalars
    }

    /// The GPUs and custom resources, which belong to the main task.
    pub fn extended_resources(&self) -> impl Iterator<Item = (&str, f64)> {
        let gpus = (self.gpus > 0).then_some(("gpus", f64::from(self.gpus)));
        let custom = self.resources.iter().map(|(name, amount)| (name.as_str(), *amount));
        gpus.into_iter().chain(custom)
    }

    pub(super) fn validate_resources(&self) -> Problems {
        resources::validate(self.cpus, self.mem, self.disk, self.limits, self.gpus, &self.resources)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_size_accepts_units() {
        let spec = ServiceSpec::from_yaml(
            "{id: a, command: x, mem: 512MiB, disk: 1 GiB, shared_disk: 10MB, limits: {mem: 1.5GiB},
              sidecars: [{name: b, command: x, mem: '32', disk: 2048KiB}],
              volumes: [{persistent: {size: 1TiB}, path: data}]}",
        )
        .unwrap();
        assert_eq!((spec.mem, spec.disk), (512.0, Some(1024.0)));
        assert_eq!((spec.shared_disk, spec.limits.mem), (Some(9.537), Some(1536.0)));
        assert_eq!((spec.sidecars[0].mem, spec.sidecars[0].disk), (32.0, Some(2.0)));
        assert_eq!(spec.volumes[0].persistent_mib(), Some(1_048_576.0));
        let ambiguous = ServiceSpec::from_yaml("{id: a, command: x, mem: 512M}").unwrap_err();
        assert!(ambiguous.accepted.contains("write 512MiB"), "{ambiguous}");
    }

    #[test]
    fn scalars_include_sidecars_gpus_and_custom_resources() {
        let text = "{id: a, command: x, gpus: 2, resources: {licenses: 0.5}, sidecars: [{name: b, command: x}]}";
        let spec = ServiceSpec::from_yaml(text).unwrap();
        let expected = [("cpus", 0.2), ("mem", 128.0), ("gpus", 2.0), ("licenses", 0.5)];
        assert_eq!(spec.scalars(), expected);
    }
}
