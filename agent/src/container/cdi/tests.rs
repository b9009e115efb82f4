use proptest::prelude::*;
use serde_json::json;

use super::*;

/// Returns a specification in which each device has these nodes below `/dev`.
fn spec(devices: &[(&str, &str)]) -> String {
    let device = |(name, nodes): &(&str, &str)| {
        let nodes: Vec<_> = (nodes.split(' '))
            .map(|node| json!({"path": format!("/dev/{node}")}))
            .collect();
        json!({"name": name, "containerEdits": {"deviceNodes": nodes}})
    };
    let devices: Vec<_> = devices.iter().map(device).collect();
    json!({"cdiVersion": "0.5.0", "kind": "nvidia.com/gpu", "devices": devices}).to_string()
}

/// Scans the files, which are in the directories `etc` and `run`. Returns the distinct devices and the problems.
fn offered(files: &[(&str, &str)]) -> (Vec<Device>, Vec<String>) {
    let root = tempfile::tempdir().unwrap();
    for (name, text) in files {
        let path = root.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }
    let mut problems = Vec::new();
    let kinds = scan(&["etc", "run"].map(|name| root.path().join(name)), &mut problems);
    (
        kinds.values().flat_map(|kind| distinct(kind)).cloned().collect(),
        problems,
    )
}

fn names(devices: &[(&str, &str)]) -> Vec<String> {
    let (devices, problems) = offered(&[("etc/a.json", &spec(devices))]);
    assert_eq!(problems, [""; 0]);
    devices.into_iter().map(|device| device.name).collect()
}

#[test]
fn aliases_and_groups_do_not_count() {
    let devices = [
        ("GPU-aa", "nvidia2 dri/card1"),
        ("GPU-bb", "nvidia10"),
        ("10", "nvidia10"),
        ("2", "dri/card1 nvidia2"),
        ("all", "nvidia2 nvidia10 dri/card1"),
        ("pair", "nvidia2 nvidia10 dri/card1"),
    ];
    assert_eq!(names(&devices), ["2", "10"]);
    assert_eq!(names(&[("0", "nvidia0"), ("all", "nvidia0")]), ["0"]);
    assert_eq!(names(&[("all", "dxg")]), ["all"]);
    let sharing = [("0", "kfd dri/card0"), ("1", "kfd dri/card1")];
    assert_eq!(names(&sharing), ["0", "1"]);
}

#[test]
fn mig_instances_replace_their_card() {
    let devices = [
        ("0", "nvidia0 nvidiactl dri/card1"),
        (
            "0:0",
            "nvidia0 nvidiactl nvidia-caps/nvidia-cap12 nvidia-caps/nvidia-cap13",
        ),
        (
            "0:1",
            "nvidia0 nvidiactl nvidia-caps/nvidia-cap12 nvidia-caps/nvidia-cap14",
        ),
        (
            "MIG-aa",
            "nvidia0 nvidiactl nvidia-caps/nvidia-cap12 nvidia-caps/nvidia-cap13",
        ),
        ("1", "nvidia1 nvidiactl"),
    ];
    assert_eq!(names(&devices), ["1", "0:0", "0:1"]);
}

#[test]
fn a_later_directory_wins_and_a_conflict_removes_the_device() {
    let (devices, problems) = offered(&[
        ("etc/a.json", &spec(&[("0", "old"), ("1", "one"), ("2", "two")])),
        ("etc/b.yaml", &spec(&[("1", "other")])),
        ("etc/ignored.yml", &spec(&[("3", "three")])),
        ("etc/nested/ignored.json", &spec(&[("4", "four")])),
        ("run/a.json", &spec(&[("0", "new")])),
    ]);
    let nodes: Vec<_> = devices.iter().flat_map(Device::nodes).collect();
    assert_eq!(nodes, ["/dev/new", "/dev/two"].map(Path::new));
    assert!(problems.len() == 1 && problems[0].contains("nvidia.com/gpu=1 is defined in both"));
}

#[test]
fn an_invalid_file_does_not_affect_others() {
    let valid = spec(&[("0", "a")]);
    for (text, expected) in [
        ("devices: [".to_owned(), "line"),
        (valid.replace("0.5.0", "2.0.0"), "cdiVersion"),
        (valid.replace("nvidia.com/gpu", "gpu"), "VENDOR/CLASS"),
        (valid.replace("deviceNodes", "netDevices"), "unknown field `netDevices`"),
        (spec(&[("a b", "a")]), "letters and digits"),
        (spec(&[("1", "a"), ("1", "b")]), "defined twice"),
        (" ".repeat(5 << 20), "larger than 4 MiB"),
    ] {
        let (devices, problems) = offered(&[("etc/bad.yaml", &text), ("etc/good.json", &valid)]);
        assert_eq!((devices.len(), problems.len()), (1, 1), "{problems:?}");
        assert!(problems[0].contains(expected), "{problems:?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_damaged_file_gives_devices_or_a_problem(at in 0usize..150, text in "[ -~\n]{0,4}") {
        let mut damaged = spec(&[("0", "a b"), ("1", "c")]);
        damaged.replace_range(at..at + 2, &text);
        let (devices, problems) = offered(&[("etc/a.yaml", &damaged)]);
        prop_assert_ne!(devices.is_empty(), problems.is_empty());
    }
}
