"""A program that PyInstaller has built finds the engines, which holdfast imports by name."""

import pkgutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from tests.support import ROOT

pytestmark = [pytest.mark.live, pytest.mark.slow]

PROGRAM = """
import sys, holdfast
for url in sys.argv[1:]:
    with holdfast.connect(url, patience_s=30) as hf, hf.lock("x") as lease:
        print(lease.state)
"""

LARGE = (
    "boto3",
    "botocore",
    "kubernetes",
    "pymongo",
    "psycopg",
    "pytest",
    "numpy",
    "opentelemetry",
    "prometheus_client",
)


@pytest.mark.timeout(900)
def test_a_build_of_pyinstaller_connects(redis_url: str, etcd_url: str, sqlite_url: str, tmp_path: Path) -> None:
    pytest.importorskip("PyInstaller")
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    (hooks,) = pkgutil.resolve_name(project["entry-points"]["pyinstaller40"]["hook-dirs"])()
    (tmp_path / "app.py").write_text(PROGRAM)
    options = [f"--additional-hooks-dir={hooks}", f"--paths={Path(hooks).parents[2]}"]
    options += [f"--exclude-module={name}" for name in LARGE]
    subprocess.run(
        [sys.executable, "-m", "PyInstaller", "--log-level=ERROR", *options, "app.py"], cwd=tmp_path, check=True
    )
    ran = subprocess.run(
        [tmp_path / "dist/app/app", redis_url, etcd_url, sqlite_url], capture_output=True, text=True, check=False
    )
    assert (ran.stdout, ran.stderr) == ("HELD\n" * 3, "")
