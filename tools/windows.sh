#!/bin/sh
# Usage: tools/windows.sh FOLDER PYTHON
# Install a Python for Windows into FOLDER, with the packages of tests/platforms/requirements.txt and this checkout.
# FOLDER/python runs it under Wine. PYTHON is a Python of this machine that has pip.
set -eu

say() { echo "holdfast: $*" >&2; }
fail() { say "$@"; exit 1; }
has() { command -v "$1" >/dev/null 2>&1; }

version=$(cat .python-version)
host_python=$2

[ "$(uname -sm)" = "Linux x86_64" ] || fail "the tests under Wine need Linux on x86-64."
has wine || fail "Wine is not installed. On Debian and Ubuntu, run: sudo make servers"
has ld || fail "GNU ld is not installed. On Debian and Ubuntu, run: sudo apt-get install binutils"
has micromamba || fail "Python for Windows comes from conda-forge: install micromamba first (https://mamba.readthedocs.io)"

mkdir -p "$1"
folder=$(cd "$1" && pwd)
packages=$folder/cpython/Lib/site-packages
rm -rf "$folder/cpython" "$folder/wine"

cat >"$folder/python" <<END
#!/usr/bin/env bash
set -o pipefail
export WINEPREFIX='$folder/wine' WINEDEBUG=-all
export WINEPATH='Z:$folder/cpython;Z:$folder/cpython/Library/bin' PYTHONPYCACHEPREFIX='Z:$folder/bytecode'
# Wine must not add menu entries to the user's desktop, or ask whether to download Mono and Gecko.
export WINEDLLOVERRIDES='winemenubuilder.exe,mscoree,mshtml='
# Wine takes the encoding of file names from the locale.
export LC_ALL=C.UTF-8
unset DISPLAY WAYLAND_DISPLAY PYTHONHOME PYTHONPATH PYTHONDONTWRITEBYTECODE
# Under Wine 8, Python cannot start if its output goes to a file.
wine '$folder/cpython/python.exe' "\$@" </dev/null 2>&1 | cat
END
chmod +x "$folder/python"

say "installing Python $version for Windows into $1"
MAMBA_ROOT_PREFIX=$folder/mamba MAMBA_REGISTER_ENVS=false micromamba create --yes --quiet --platform win-64 \
    --prefix "$folder/cpython" --channel conda-forge --override-channels "python=$version" >&2
rm -rf "$folder/mamba"
# Wine 8 crashes in this module. Only `platform` uses it, and does without it.
rm -f "$folder/cpython/DLLs/_wmi.pyd"
# Extensions in Rust, such as Hypothesis's, take random bytes from a DLL that Wine 8 lacks. This one has no code: it
# forwards the call to RtlGenRandom, which takes the same arguments.
printf 'EXPORTS\nProcessPrng = advapi32.SystemFunction036\n' >"$folder/random.def"
ld -m i386pep --shared --entry 0 -o "$folder/cpython/bcryptprimitives.dll" "$folder/random.def"

"$host_python" -m pip install --quiet --disable-pip-version-check --root-user-action ignore --no-compile \
    --no-warn-conflicts --upgrade --target "$packages" --platform win_amd64 --python-version "$version" \
    --only-binary :all: --requirement tests/platforms/requirements.txt
echo "Z:$PWD/src" >"$packages/holdfast.pth"

# The first start creates Wine's drive C:.
"$folder/python" -c 'import holdfast' >"$folder/first-start.log" 2>&1 || {
    cat "$folder/first-start.log" >&2
    fail "Python for Windows does not start under Wine."
}
