"""Tests of `proffer.services`. The scenario `services::clients` runs them on a cluster, with an ordinary token."""

import re
import subprocess
import sys
import unittest
from pathlib import Path

from proffer import Service, ServiceError

MANUAL = Path(__file__).parents[3] / "docs/reference/services/api.md"


def spec(command):
    return {"id": "worker", "command": command, "mem": 32, "update": {"min_ready_seconds": 1}}


class ServicesTest(unittest.TestCase):
    def test_the_example_of_the_manual(self):
        (example,) = re.findall(r"```python\n(from proffer .*?)```", MANUAL.read_text(), re.DOTALL)
        self.assertRegex(subprocess.check_output([sys.executable, "-c", example], text=True), r"^\S+ \d+\n$")

    def test_a_wait_fails_unless_the_applied_version_runs(self):
        first = Service.apply(spec("exec sleep 1000"), if_version=0)
        (instance,) = first.wait(60)
        self.assertEqual((first.version, first.unchanged, instance.ready), (1, False, True))
        self.assertTrue(Service.apply(first.spec()).unchanged)
        with self.assertRaisesRegex(ServiceError, "version 2 was rolled back") as raised:
            Service.apply(spec("echo no such table; exit 3")).wait(60)
        self.assertIn("no such table", raised.exception.output)
        self.assertRaisesRegex(ServiceError, "version 2 was rolled back", Service("worker").wait)
        superseded = Service.apply(spec("exec sleep 2000"))
        Service.apply(spec("exec sleep 3000"))
        self.assertRaisesRegex(ServiceError, "superseded", superseded.wait)
        first.remove()
        with self.assertRaises(ServiceError) as raised:
            first.instances()
        self.assertEqual(raised.exception.exit_code, 4)


if __name__ == "__main__":
    unittest.main()
