"""The mapping from a changed path to the stages that it concerns."""

import re
from fnmatch import fnmatchcase

from . import repository
from .config import Config

STAGE_MARK = re.compile(r'^\s*#\[ignore = "run by \.ci/run ([a-z]+)"\]', re.MULTILINE)
# The directory of an integration test program, and the name of one of its top-level modules.
TEST_MODULE = re.compile(r"((?:(?!/src/).)+/tests/\w+/)(\w+)(?:\.rs$|/)")


class Concerns:
    """Combines the rules of the configuration with what the tests' sources show."""

    def __init__(self, config: Config) -> None:
        self.config = config
        self.sources = repository.read_files("*.rs", "tests/platform/*.py")
        self.marks = {path: set(STAGE_MARK.findall(text)) for path, text in self.sources.items()}

    def stages(self, path: str) -> set[str]:
        module = TEST_MODULE.match(path)
        if module and f"{module[1]}main.rs" in self.sources and path.endswith(".rs"):
            # The rule for a crate is about its product code.
            own_rule = self._of_rules(path, containing="tests/")
            return self._of_test_module(module[1], module[2]) | (own_rule or set())

        by_rule = self._of_rules(path)
        if by_rule is None:
            return set(self.config.stages)
        stages = by_rule | self.marks.get(path, set())
        if path.startswith("docs/"):
            stages |= self._of_page(path)
        return stages

    def _of_rules(self, path: str, containing: str = "") -> set[str] | None:
        for rule in self.config.rules:
            if any(fnmatchcase(path, pattern) for pattern in rule.paths if containing in pattern):
                return set(rule.stages)
        return None

    def _of_test_module(self, program: str, name: str) -> set[str]:
        """Returns the stages with tests in this module, or in one that uses it, directly or through others."""
        files = {
            path: module[2] for path in self.sources if path.startswith(program) and (module := TEST_MODULE.match(path))
        }
        affected: set[str] = set()
        found = set(files.values()) if name == "main" else {name}
        while found:
            affected |= found
            use = re.compile(rf"\bcrate::(\{{[^;]*\b)?({'|'.join(found)})\b")
            found = {module for path, module in files.items() if use.search(self.sources[path])} - affected
        return {stage for path, module in files.items() if module in affected for stage in self.marks[path]}

    def _of_page(self, page: str) -> set[str]:
        """Returns the stages of the tests that read a page of the manual."""
        literal = f'{page.removeprefix("docs/")}"'
        readers = [path for path, text in self.sources.items() if literal in text and "/src/" not in path]
        return {stage for reader in readers for stage in self.stages(reader)}
