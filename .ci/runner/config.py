"""The contents of `.ci/stages.toml`, whose header explains the fields."""

import tomllib
from dataclasses import dataclass
from pathlib import Path
from typing import Literal, get_args

from .repository import ROOT

When = Literal["always", "changed", "named"]


@dataclass(frozen=True)
class Stage:
    name: str
    command: str
    when: When = "changed"
    minutes: float = 0
    cache_entry: str = ""
    uncached_minutes: float = 0
    needs_build: bool = True
    background: bool = False
    heavy: bool = False

    def expected_minutes(self, cache: Path) -> float:
        if self.cache_entry and not any(cache.glob(self.cache_entry)):
            return self.uncached_minutes
        return self.minutes


@dataclass(frozen=True)
class Rule:
    paths: list[str]
    stages: list[str]


@dataclass(frozen=True)
class Config:
    budget_minutes: float
    grace_minutes: float
    stages: dict[str, Stage]
    rules: list[Rule]

    def __post_init__(self) -> None:
        # These typos would otherwise drop checks silently.
        for stage in self.stages.values():
            if stage.when not in get_args(When):
                raise ValueError(f"`when` of the stage {stage.name} must be one of {get_args(When)}")
        selectable = {stage.name for stage in self.stages_that_run("changed")}
        for rule in self.rules:
            if unknown := sorted(set(rule.stages) - selectable):
                raise ValueError(f"a rule names {unknown[0]!r}, which is no stage that a change can select")

    def stages_that_run(self, when: When) -> list[Stage]:
        return [stage for stage in self.stages.values() if stage.when == when]


def load() -> Config:
    document = tomllib.loads((ROOT / ".ci/stages.toml").read_text())
    return Config(
        budget_minutes=document["budget_minutes"],
        grace_minutes=document["grace_minutes"],
        stages={name: Stage(name, **fields) for name, fields in document["stages"].items()},
        rules=[Rule(**fields) for fields in document["rules"]],
    )
