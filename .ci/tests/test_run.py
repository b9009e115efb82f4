"""Selection, budget and summary of `.ci/run`."""

import shutil

from sandbox import STAGES, Sandbox


def passed_steps(lines):
    return [line.split()[-1] for line in lines if line.startswith("ok ")]


class Selection(Sandbox):
    def test_without_a_base_each_stage_comes_first_in_turn(self):
        first = []
        for _ in range(3):
            self.commit()
            plan = self.plan()
            self.assertCountEqual(plan, "abc")
            first.append(plan[0])
        self.assertCountEqual(first, "abc")
        shutil.rmtree(self.root / ".git")
        self.assertCountEqual(self.plan(), "abc")

    def test_the_working_tree_and_its_commit_get_the_same_stages(self):
        self.clone()
        self.write("README.md")
        self.assertEqual(self.plan(), [])
        self.write("a/ä file")
        self.assertEqual(passed_steps(self.call(".ci/run", "changed")), ["prepare", "a"])
        self.commit()
        lines = self.call(".ci/run")
        self.assertEqual(passed_steps(lines), ["prepare", "test", "a", "lint"])
        self.assertEqual(lines[-1], "7 passed, 0 failed, 1 skipped")

    def test_a_moved_file_counts_with_its_old_name(self):
        self.write("b/file")
        self.commit()
        self.git("mv", "b/file", "file.md")
        self.commit()
        self.assertCountEqual(self.plan("--since", "HEAD~1"), "bc")

    def test_a_fresh_clone_continues_from_the_last_checked_commit(self):
        self.call(".ci/run", "--budget=20")
        self.write("a/file")
        self.commit()
        self.clone()
        self.call(".ci/run", "--since=HEAD")
        self.assertEqual(self.plan(), ["a", "b"])
        self.call(".ci/run")
        self.assertEqual(self.plan(), [])

    def test_a_run_with_uncommitted_changes_proves_no_commit(self):
        self.write("a/file")
        self.call(".ci/run")
        (self.root / "a/file").unlink()
        self.assertCountEqual(self.plan(), "abc")

    def test_a_failed_stage_stays_selected_until_it_passes(self):
        self.call(".ci/run", code=1, C="false")
        self.commit()
        self.clone()
        self.write("README.md")
        self.commit()
        self.assertEqual(self.plan(), ["c"])
        self.call(".ci/run", code=1, PREPARE="false")
        self.assertEqual(passed_steps(self.call(".ci/run", "changed")), ["prepare", "c"])
        self.assertEqual(self.plan(), [])

    def test_a_damaged_record_counts_as_none(self):
        self.call(".ci/run", TEST="echo flaky, to be repaired: x")
        for record in self.cache.glob("*/*"):
            record.write_bytes(b"\xff{\0")
        self.assertCountEqual(self.plan(), "abc")
        self.assertEqual(self.call(".ci/run")[-2], "flaky, to be repaired: x")

    def test_typos_in_the_configuration_are_refused(self):
        for right, wrong in [('"always"', '"alway"'), ('["a"]', '["aa"]'), (" minutes", " minuts")]:
            self.write(".ci/stages.toml", STAGES.replace(right, wrong))
            self.assertRegex(self.call(".ci/run", code=2)[0], "^.ci/stages.toml is invalid")

    def test_a_second_run_in_one_clone_is_refused(self):
        self.assertIn("another .ci/run is running", "".join(self.call(".ci/run", "test", code=1, TEST=".ci/run a")))

    def test_mistakes_are_refused(self):
        for arguments in ["--since=mian", "--since=", "--budget=-1", "--budget=1 a", "--since=HEAD a", "all a"]:
            self.call(".ci/run", *arguments.split(), code=2)


class Budget(Sandbox):
    def test_a_stage_that_does_not_fit_is_named_with_its_command(self):
        lines = self.call(".ci/run", "--budget=20")
        self.assertCountEqual(passed_steps(lines), ["prepare", "test", "a", "c", "lint"])
        remedy = lines[-2].removeprefix("left out; to run them: ")
        self.assertEqual(passed_steps(self.call(*remedy.split())), ["prepare", "b"])
        self.assertEqual(self.plan(), [])

    def test_only_the_first_stage_may_exceed_the_budget(self):
        first = self.plan()[0]
        (self.cache / "tool-1").mkdir()
        self.assertEqual(passed_steps(self.call(".ci/run", "--budget=0")), ["prepare", "test", first, "lint"])

    def test_a_failed_stage_is_never_left_out(self):
        self.call(".ci/run", code=1, C="false")
        for number in range(3):
            self.write("file", str(number))
            self.commit()
            self.call(".ci/run", code=1, PREPARE="false")
            self.call(".ci/run", "--budget=0", code=1, C="false")

    def test_a_cached_stage_takes_less_of_the_budget(self):
        (self.cache / "tool-1").mkdir(parents=True)
        self.assertIn("b", passed_steps(self.call(".ci/run", "--budget=20")))

    def test_a_step_that_hangs_fails(self):
        self.write(
            ".ci/stages.toml", STAGES.replace("= 55", "= 0").replace("grace_minutes = 30", "grace_minutes = 0.01")
        )
        lines = self.call(".ci/run", code=1, PREPARE="sleep 600")
        self.assertRegex(lines[-3], "^TIMEOUT .* prepare$")
        self.assertEqual(lines[-1], "0 passed, 1 failed, 0 skipped")


class Summary(Sandbox):
    def test_each_failed_step_fails_the_run(self):
        for step, passed in [("PREPARE", 0), ("LINT", 7), ("TEST", 0)]:
            self.assertRegex(self.call(".ci/run", code=1, **{step: "false"})[-1], f"^{passed} passed, 1 failed")

    def test_a_flaky_test_is_listed_until_a_later_commit_fixes_it(self):
        line = "flaky, to be repaired: x::y"
        self.commit("An attempt that failed\n\nFixes-flaky: x::y")
        self.assertEqual(self.call(".ci/run", "test", TEST=f"echo {line}")[-2], line)
        self.clone()
        self.commit("Fix another test\n\nFixes-flaky: x::y2")
        self.assertEqual(self.call(".ci/run", "a")[-2], line)
        self.commit("Fix the race\n\nFixes-flaky: x::y")
        self.assertNotIn(line, self.call(".ci/run", "a"))
