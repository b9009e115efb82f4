"""Selection of the stages for a change, and their order."""

from dataclasses import dataclass, field

from . import repository
from .concerns import Concerns
from .config import Config, Stage
from .history import FAILED, History


@dataclass(frozen=True)
class Base:
    """The commit with which the working tree is compared."""

    commit: str
    description: str
    # The stages that failed on this commit, or were left out.
    due: dict[str, str] = field(default_factory=dict)


@dataclass(frozen=True)
class Selection:
    description: str
    # The stages in the order in which they run, each with the reason for it.
    stages: dict[Stage, str]
    # Those of them that failed in an earlier run. The budget may not leave them out.
    failed: list[Stage] = field(default_factory=list)


def find_base(history: History) -> Base | None:
    """Returns a commit that counts as checked. A fresh clone on a new machine has none."""
    for commit in (repository.git("rev-list", "HEAD") or "").split():
        if (due := history.due_at(commit)) is not None:
            return Base(commit, "the last commit that was checked on this machine", due)

    branch = "origin/main" if repository.merge_base("origin/main") else "main"
    fork = repository.merge_base(branch)
    if fork and fork != repository.head():
        return Base(fork, f"where this branch left {branch}")
    if (head := repository.head()) and not repository.clean_head():
        return Base(head, "the last commit")
    return None


def select(config: Config, base: Base | None) -> Selection:
    candidates = config.stages_that_run("changed")
    paths = repository.changed_paths(base.commit) if base else None
    if base is None or paths is None:
        description = "cannot tell what changed, so the stages take turns by commit; `--since COMMIT` names the base"
        return Selection(description, dict.fromkeys(_in_turn(candidates), "in turn"))

    concerns = Concerns(config)
    first_paths: dict[str, str] = {}
    for path in paths:
        for name in concerns.stages(path):
            first_paths.setdefault(name, path)

    concerned = _in_turn([stage for stage in candidates if stage.name in first_paths])
    # A stage that has already waited goes first.
    concerned.sort(key=lambda stage: stage.name not in base.due)
    stages = {stage: f"for {first_paths[stage.name]!r}" for stage in concerned}
    for stage in _in_turn([stage for stage in candidates if stage.name in base.due]):
        stages.setdefault(stage, "still due from an earlier run")
    failed = [stage for stage in stages if base.due.get(stage.name) == FAILED]
    return Selection(f"paths changed since {base.commit[:8]}, {base.description}: {len(paths)}", stages, failed)


def _in_turn(stages: list[Stage]) -> list[Stage]:
    """Rotates the list, so that each stage comes first once in as many commits as there are stages."""
    start = repository.commit_number() % max(len(stages), 1)
    return stages[start:] + stages[:start]
