#!/bin/sh
# Usage: tools/newest_python.sh FOLDER
# Create an empty environment in FOLDER with the newest Python that holdfast supports, unless FOLDER has that Python.
set -eu

version=3.15

if "$1/bin/python$version" -c 'import pip' 2>/dev/null; then
    exit 0
fi
rm -rf "$1"
echo "holdfast: installing Python $version into $1" >&2
if "python$version" -c 'import ensurepip' 2>/dev/null; then
    "python$version" -m venv "$1"
elif command -v micromamba >/dev/null; then
    mkdir -p "$(dirname "$1")"
    MAMBA_REGISTER_ENVS=false micromamba create --yes --quiet --prefix "$(cd "$(dirname "$1")" && pwd)/$(basename "$1")" \
        --channel conda-forge --override-channels "python=$version" pip >&2
else
    echo "holdfast: install python$version, or micromamba (https://mamba.readthedocs.io), which then fetches it" >&2
    exit 1
fi
