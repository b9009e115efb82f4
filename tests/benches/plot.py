#!/usr/bin/env python3
"""Draws the plots of docs/performance.md from the benchmarks' output.

Save a benchmark's standard output as docs/plots/NAME.jsonl, and run this script to write docs/plots/NAME.svg. With
`--check`, it writes nothing, and fails if a plot is out of date.
"""

import argparse
import json
import re
import sys
from collections.abc import Callable
from dataclasses import dataclass
from html import escape
from pathlib import Path

DIRECTORY = Path(__file__).resolve().parents[2] / "docs/plots"
WIDTH = 680
LABEL_WIDTH = 210
BAR_WIDTH_MAX = 390
ROW_HEIGHT = 26

Figures = dict[str, float]


@dataclass
class Chart:
    title: str
    bars: dict[str, float]


def overload(figures: Figures) -> Chart:
    bars = {}
    for name, rate in figures.items():
        if step := re.search(r"_demand_(\d+)_launches_per_s$", name):
            bars[f"demand {int(step[1]):,}"] = round(rate, -2)
        elif window := re.fullmatch(r"(.*_overload_window_(\d+))_launches_per_s", name):
            demand = figures[f"{window[1]}_demand_per_s"]
            bars[f"demand {demand:,.0f}, window {window[2]}"] = round(rate, -2)
    return Chart("Launches per second of one master, as the demand rises", bars)


def scaling(figures: Figures) -> Chart:
    bars = {}
    for name, seconds in figures.items():
        if query := re.fullmatch(r"scaling_(.*)_10n_processor_seconds", name):
            bars[query[1].replace("_", " ")] = seconds / figures[f"scaling_{query[1]}_n_processor_seconds"]
    return Chart("Factor by which CPU time grows for ten times the rows (10 is linear)", bars)


def draw(chart: Chart) -> str:
    height = ROW_HEIGHT * (len(chart.bars) + 2)
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" style="font: 13px sans-serif">',
        '<rect width="100%" height="100%" fill="white"/>',
        f'<text x="10" y="22" font-weight="bold">{escape(chart.title)}</text>',
    ]
    for row, (label, value) in enumerate(chart.bars.items(), start=2):
        baseline = ROW_HEIGHT * row
        width = round(BAR_WIDTH_MAX * value / max(chart.bars.values()))
        lines += [
            f'<text x="{LABEL_WIDTH - 8}" y="{baseline}" text-anchor="end">{escape(label)}</text>',
            f'<rect x="{LABEL_WIDTH}" y="{baseline - 14}" width="{width}" height="18" fill="#3b6ea5"/>',
            f'<text x="{LABEL_WIDTH + width + 8}" y="{baseline}">{value:,.0f}</text>',
        ]
    return "\n".join([*lines, "</svg>\n"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true")
    arguments = parser.parse_args()

    charts: dict[str, Callable[[Figures], Chart]] = {"overload": overload, "scaling": scaling}
    for name, build in charts.items():
        output = DIRECTORY / f"{name}.jsonl"
        records = map(json.loads, output.read_text().splitlines())
        chart = build({record["figure"]: record["value"] for record in records})
        if not chart.bars:
            sys.exit(f"{output} has no figure for this plot")

        plot = output.with_suffix(".svg")
        if not arguments.check:
            plot.write_text(draw(chart))
        elif plot.read_text() != draw(chart):
            sys.exit(f"{plot} is out of date; run tests/benches/plot.py")


if __name__ == "__main__":
    main()
