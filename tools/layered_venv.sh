#!/bin/sh
# Usage: tools/layered_venv.sh BASE FOLDER ARGUMENTS…
# Create a virtual environment in FOLDER that has all packages of the one in BASE, and run `pip install ARGUMENTS…` in it.
# The new packages take precedence over those of BASE, which stays unchanged.
set -eu

base=$(cd "$1" && pwd)
venv=$2
shift 2
packages_of() { "$1/bin/python" -c 'import sysconfig; print(sysconfig.get_path("purelib"))'; }

echo "holdfast: installing into $venv: $*" >&2
"$base/bin/python" -m venv --clear --without-pip "$venv"
# Unlike a plain path, `addsitedir` also reads the base's own .pth files, and one of those finds this checkout.
"$base/bin/python" -c 'import sys; print(f"import site; site.addsitedir({sys.argv[1]!r})")' "$(packages_of "$base")" \
    >"$(packages_of "$venv")/base.pth"
"$venv/bin/python" -m pip install --quiet --disable-pip-version-check "$@"
# The tests look for these programs beside their Python.
for program in holdfast uwsgi; do
    [ ! -e "$base/bin/$program" ] || ln -s "$base/bin/$program" "$venv/bin/$program"
done
