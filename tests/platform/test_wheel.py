"""The wheel that `packaging/build` creates."""

import subprocess
import zipfile
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]


@pytest.mark.short
def test_the_wheel_has_its_licence_and_readme(tmp_path: Path) -> None:
    built = subprocess.check_output([ROOT / "packaging/build", "wheel", "--out", tmp_path], text=True)
    with zipfile.ZipFile(built.strip()) as wheel:
        files = {Path(name).name: wheel.read(name) for name in wheel.namelist()}
    assert files["LICENSE"] == (ROOT / "LICENSE").read_bytes()
    assert (ROOT / "sdk/python/README.md").read_bytes() in files["METADATA"]
    assert "py.typed" in files
