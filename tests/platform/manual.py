"""The commands of the manual's pages."""

import re
from collections.abc import Mapping
from pathlib import Path

DOCS = Path(__file__).resolve().parents[2] / "docs"


def script(page: str, heading: str, replacements: Mapping[str, str]) -> str:
    """Joins the `sh` blocks between a heading and the next one. The heading "" is the page's title."""
    blocks: dict[str, str] = {}
    section, language = "", None
    for line in (DOCS / page).read_text().splitlines(keepends=True):
        if line.lstrip().startswith("```"):
            language = line.strip()[3:] if language is None else None
        elif language == "sh":
            blocks[section] = blocks.get(section, "") + line
        elif language is None and line.startswith("##"):
            section = line.lstrip("#").strip()
    if heading not in blocks:
        raise LookupError(f"{page} has no commands under {heading!r}, only under {list(blocks)}")
    text = blocks[heading]
    if unused := [old for old in replacements if old not in text]:
        raise LookupError(f"{page} does not have {unused} under {heading!r}")
    if not replacements:
        return text
    pattern = "|".join(map(re.escape, sorted(replacements, key=len, reverse=True)))
    return re.sub(pattern, lambda found: replacements[found[0]], text)
