"""Runs Trino's tests of MATCH_RECOGNIZE, as they are written, with `proffer stream try`.

Maven fetches the test sources of `io.trino:trino-main` (Apache License 2.0) from Maven Central into `--cache`.
"""

import argparse
import json
import re
import subprocess
import sys
import zipfile
from collections.abc import Iterator
from pathlib import Path

VERSION = "476"
CLASSES = ["TestRowPatternMatching", "TestAggregationsInRowPatternMatching"]
JAVA_TOKEN = re.compile(r'//[^\n]*|/\*.*?\*/|(""".*?"""|"(?:\\.|[^"\\])*"|\w+|\S)', re.DOTALL)
SQL_TOKEN = re.compile(r"'[^']*'|-?\d[\d.e]*|\w+|\S")

Row = list[object]


def sources(cache: Path) -> Iterator[str]:
    jar = cache / f"trino-main-{VERSION}-test-sources.jar"
    if not jar.exists():
        artifact = f"-Dartifact=io.trino:trino-main:{VERSION}:jar:test-sources"
        subprocess.run(["mvn", "--quiet", "dependency:copy", artifact, f"-DoutputDirectory={cache}"], check=True)
    with zipfile.ZipFile(jar) as archive:
        for name in CLASSES:
            yield archive.read(f"io/trino/sql/query/{name}.java").decode()


def string(tokens: list[str], template: str) -> str:
    """Evaluates Java string literals joined by `+`, or `format(query, ...)` with `template` as the query."""
    if "format" in tokens:
        commas = [index for index, token in enumerate(tokens) if token == ","]
        ends = [*commas[1:], len(tokens)]
        return template % tuple(string(tokens[start:end], "") for start, end in zip(commas, ends, strict=True))
    literals = (token for token in tokens if token.startswith('"'))
    return "".join(text[3:-3] if text.startswith('"""') else json.loads(text) for text in literals)


def cases(source: str) -> Iterator[tuple[str, str, list[Row]]]:
    """Yields the test method, the query and the expected rows of each assertion that expects a result."""
    method, template = "", ""
    tokens: list[str] = []
    for token in filter(None, JAVA_TOKEN.findall(source)):
        if token != ";":
            tokens.append(token)
            continue
        if "void" in tokens:
            method = tokens[tokens.index("void") + 1]
        if "=" in tokens and "query" in tokens:
            template = string(tokens, "")
        elif "matches" in tokens:
            end = tokens.index("matches")
            yield method, string(tokens[:end], template), values(string(tokens[end:], ""))
        elif "returnsEmptyResult" in tokens:
            yield method, string(tokens, template), []
        tokens = []


def values(text: str) -> list[Row]:
    """Reads a VALUES list of literals, without their types."""
    tokens = [*SQL_TOKEN.findall(text)[1:], ")"]

    def items() -> Row:
        found = [value()]
        while tokens.pop(0) == ",":
            found.append(value())
        return found

    def value() -> object:
        token = tokens.pop(0)
        match token.upper():
            case "(":
                return tuple(items())
            case "ARRAY":
                tokens.pop(0)
                return items()
            case "CAST":
                tokens.pop(0)
                operand, depth = value(), 1
                while depth:
                    depth += {"(": 1, ")": -1}.get(tokens.pop(0), 0)
                return operand
            case "VARCHAR":
                return value()
            case "BIGINT":
                return int(str(value()))
            case _:
                return token[1:-1] if token.startswith("'") else json.loads(token.lower())

    return [list(row) if isinstance(row, tuple) else [row] for row in items()]


def run(proffer: str, query: str, expected: list[Row]) -> tuple[str, str]:
    """Returns the outcome of a case, and its details."""
    script = f"CREATE SINK result WITH (connector = 'print', format = 'json') AS {query}"
    command = [proffer, "stream", "try", "-"]
    result = subprocess.run(command, input=script, capture_output=True, text=True, timeout=300, check=False)
    if result.returncode != 0:
        message = result.stderr.partition("\n")[0]
        return "refused" if message.startswith("proffer: line ") else "wrong", message
    rows = [list(json.loads(line).values()) for line in result.stdout.splitlines()]
    if len(rows) == len(expected) and all(rows.count(row) == expected.count(row) for row in rows):
        return "right", ""
    return "wrong", f"{query}\n  expected {expected}\n  found    {rows}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("proffer")
    parser.add_argument("--cache", type=Path, default=Path(__file__).resolve().parents[2] / "target/trino")
    arguments = parser.parse_args()
    counts = {"right": 0, "refused": 0, "wrong": 0}
    for source in sources(arguments.cache.resolve()):
        for method, query, expected in cases(source):
            outcome, details = run(arguments.proffer, query, expected)
            counts[outcome] += 1
            if details:
                print(f"{method}: {outcome}: {details}")
    print(", ".join(f"{count} {outcome}" for outcome, count in counts.items()))
    sys.exit(counts["wrong"] > 0)


if __name__ == "__main__":
    main()
