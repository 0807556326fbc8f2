#!/bin/sh
# Usage: tools/traced_venv.sh FOLDER
# Create FOLDER-traced: a virtual environment with all packages of the one in FOLDER, and with the monitoring tools of
# tests/traced/requirements.txt. The tools stay out of FOLDER, because they bring pytest plugins and import hooks.
set -eu

base=$(cd "$1" && pwd)
venv=$base-traced
packages_of() { "$1/bin/python" -c 'import sysconfig; print(sysconfig.get_path("purelib"))'; }

echo "holdfast: installing ddtrace, OpenTelemetry and the Sentry SDK into $1-traced" >&2
"$base/bin/python" -m venv --clear --without-pip "$venv"
# Unlike a plain path, `addsitedir` also reads the base's own .pth files, and one of those finds this checkout.
"$base/bin/python" -c 'import sys; print(f"import site; site.addsitedir({sys.argv[1]!r})")' "$(packages_of "$base")" \
    >"$(packages_of "$venv")/base.pth"
"$venv/bin/python" -m pip install --quiet --disable-pip-version-check --requirement tests/traced/requirements.txt
# The tests look for these programs beside their Python.
for program in holdfast uwsgi; do
    [ ! -e "$base/bin/$program" ] || ln -s "$base/bin/$program" "$venv/bin/$program"
done
