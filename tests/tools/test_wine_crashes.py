"""A crash of Wine neither hangs a run of the tests nor hides a failure."""

import os
import secrets
import sys

import pytest

from tests.platforms import wine_crashes

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="Wine runs on Linux")

CRASHES_ONCE = """
test -e "$0" && exit 0
touch "$0"
setsid sleep 600 &
printf '%s\\n' "$1"
wait
"""


@pytest.mark.parametrize(
    ("output", "code"),
    [("...wineserver crashed", 0), (".F.wineserver crashed", 1), ("..E. [ 12%]\n..wineserver crashed", 1)],
)
def test_a_run_is_repeated_after_a_crash_unless_a_test_has_failed(tmp_path, output, code):
    command = ["sh", "-c", CRASHES_ONCE, str(tmp_path / "has run"), output]
    assert wine_crashes.run(command, {**os.environ, "RUN": secrets.token_hex()}, "RUN") == code


def test_a_run_without_a_crash_keeps_its_exit_code():
    assert wine_crashes.run(["sh", "-c", "exit 3"], {**os.environ, "RUN": "any"}, "RUN") == 3
