#!/bin/sh
# Usage: tools/venv.sh FOLDER EXTRAS
# Create a virtual environment in FOLDER, and install this checkout of holdfast into it in editable mode.
# It uses $PYTHON if set, and otherwise prefers the version in .python-version. If there is no Python 3.14 or later
# with the venv module, it uses uv.
# VERSIONS=highest upgrades all packages. VERSIONS=lowest-direct installs the lowest versions that pyproject.toml
# allows.
set -eu

venv=$1
extras=$2

say() { echo "holdfast: $*" >&2; }
fail() { say "$@"; exit 1; }
has() { command -v "$1" >/dev/null 2>&1; }

# Test each Python by running it. The command may exist but be a broken version manager shim, or the macOS stub.
fits() { "$1" -c 'import sys; sys.exit(sys.version_info < (3, 14))' </dev/null >/dev/null 2>&1; }
whole() { "$1" -c 'import ensurepip, ssl, venv' </dev/null >/dev/null 2>&1; }

# uWSGI is linked with libpython, which some Pythons lack. Its build would fail only after compiling everything.
has_libpython() {
    "$1" -c 'import pathlib, sys, sysconfig
folders = [pathlib.Path(folder) for folder in sysconfig.get_config_vars("LIBDIR", "LIBPL")]
name = "libpython" + sysconfig.get_config_var("LDVERSION")
sys.exit(not any(any(folder.glob(name + ".*")) for folder in folders))'
}

find_python() {
    if [ -n "${PYTHON:-}" ]; then
        set -- "$PYTHON"
    else
        set -- "python$(cat .python-version)" python3.15 python3 python # uWSGI, which the tests need, may not build for the newest
    fi
    python=
    for name; do
        fits "$name" || continue
        [ -n "$python" ] || python=$name # the fallback, in case no suitable Python has the venv module
        if whole "$name"; then
            python=$name
            return
        fi
    done
}

create() {
    find_python
    if [ -z "$python" ] && [ -n "${PYTHON:-}" ]; then
        fail "PYTHON=$PYTHON does not run, or is older than 3.14."
    fi
    if [ -n "$python" ] && ! whole "$python" && ! has uv; then
        package=$("$python" -c 'import sys; print("python%d.%d-venv" % sys.version_info[:2])')
        has apt-get || fail "$python has no venv module, and there is no uv. Install either, then run this again."
        fail "$python has no venv module. Run: sudo apt-get install $package   (or install uv)"
    fi
    if [ -n "$python" ] && whole "$python"; then
        say "making $venv with $("$python" -V) ($(command -v "$python"))"
        "$python" -m venv --clear "$venv"
    elif has uv; then
        say "making $venv with uv"
        uv venv --quiet --seed --clear --python "${PYTHON:->=3.14}" "$venv"
    elif has brew; then
        fail "no Python 3.14 or newer was found. Run: brew install python   (or install uv)"
    else
        fail "no Python 3.14 or newer was found. Install one (or uv), or name it: make PYTHON=/path/to/python …"
    fi
}

install() { # install EXTRAS
    if [ -n "${VERSIONS:-}" ]; then # pip cannot choose the lowest versions
        has uv || "$venv/bin/python" -m pip install --quiet --disable-pip-version-check uv
        uv=$(command -v uv || echo "$venv/bin/uv")
        "$uv" pip install --quiet --python "$venv/bin/python" --upgrade --resolution "$VERSIONS" --editable ".[$1]"
    elif "$venv/bin/python" -m pip --version >/dev/null 2>&1; then
        "$venv/bin/python" -m pip install --quiet --disable-pip-version-check --editable ".[$1]"
    elif has uv; then
        uv pip install --quiet --python "$venv/bin/python" --editable ".[$1]"
    else
        fail "$venv has no pip. Remove it (make clean) and run this again."
    fi
}

if ! fits "$venv/bin/python"; then
    create
fi
say "installing this checkout with the extras $extras into $venv"
rm -f src/holdfast/placement/_kernel*.so # force a rebuild; a failure causes the warning at the end
case ,$extras, in
*,test,*)
    # uWSGI embeds the Python that built it. A cached wheel may be from another Python of the same version.
    install "$extras" && {
        has_libpython "$venv/bin/python" && (export PIP_NO_CACHE_DIR=1 UV_NO_CACHE=1 && install "$extras,test-compiled") ||
            say "uWSGI could not be built, since it needs a C compiler, Python.h and libpython; its tests will be skipped"
    }
    ;;
*) install "$extras" ;;
esac || fail "the packages could not be installed (see above); a network is needed the first time."
case ,$extras, in
*,test,*) # redis-py would use hiredis in every test and bench, so it lies beside the environment, for its own tests
    "$venv/bin/python" -m pip install --quiet --disable-pip-version-check --upgrade --target "$venv-hiredis" hiredis ||
        say "hiredis could not be installed; its tests will be skipped"
    ;;
esac
kernel=$("$venv/bin/python" -c 'from holdfast.placement import kernel; print(kernel())')
[ "$kernel" = c ] ||
    say "the kernel in C was not built (are a C compiler and Python.h installed?): placements run in Python, ten times slower"
