"""The real stages and rules, applied to this repository."""

import fnmatch
import unittest

from runner import config, repository
from runner.concerns import Concerns

CONFIG = config.load()
SELECTABLE = {stage.name for stage in CONFIG.stages_that_run("changed")}


class Rules(unittest.TestCase):
    def test_rules_name_existing_paths(self):
        files = repository.git("ls-files", "--cached", "--others", "--exclude-standard").splitlines()
        for rule in CONFIG.rules:
            for pattern in rule.paths:
                self.assertTrue(fnmatch.filter(files, pattern), pattern)

    def test_each_stage_is_documented_and_short_enough_for_the_budget(self):
        page = (repository.ROOT / "docs/contributing/ci.md").read_text()
        self.assertEqual([name for name in CONFIG.stages if f"| `{name}` |" not in page], [])
        for stage in CONFIG.stages_that_run("changed"):
            self.assertTrue(0 < stage.minutes <= 12, f"split {stage.name}")

    def test_paths_select_their_stages(self):
        concerns = Concerns(CONFIG)
        for path, included, excluded in [
            ("README.md", set(), SELECTABLE),
            ("sdk/src/lib.rs", SELECTABLE, set()),
            ("Cargo.lock", SELECTABLE, set()),
            ("a/new/crate.rs", SELECTABLE, set()),
            ("master/pages/src/lib.rs", {"browser"}, {"kafka"}),
            ("agent/shim/src/lib.rs", {"agent", "vm"}, {"engine"}),
            ("agent/tests/agent/containerizer/launch.rs", {"vm"}, {"browser"}),
            ("frameworks/streaming/engine/src/connect/kafka/sink.rs", {"api", "kafka"}, {"vm"}),
            ("tests/tests/scenarios/two_versions.rs", {"frameworks", "upgrade"}, {"vm"}),
            # The tests of batch jobs use its `Dev`.
            ("tests/tests/scenarios/dev.rs", {"jobs"}, {"api"}),
            ("tests/tests/scenarios/main.rs", {"browser", "vm"}, {"api"}),
            ("docs/reference/cluster/web.md", {"browser"}, {"api"}),
            ("docs/reference/packages/postgres.md", {"platform"}, {"api"}),
        ]:
            stages = concerns.stages(path)
            self.assertLessEqual(included, stages, path)
            self.assertEqual(excluded & stages, set(), path)
