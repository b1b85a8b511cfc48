#!/usr/bin/env bash
# Create a virtual environment unless it exists, and run `pip install` in it: make_venv.sh DIR PIP-ARGUMENTS...
#
# PYTHON selects the interpreter (default: python3). Debian's python3 requires python3-venv, which the script installs
# if it runs as root. Otherwise it falls back to an existing pip, and then to unpacking pip from Debian's package.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/environments.sh
venv=$1
shift
python=${PYTHON:-python3}

fail() {
    echo "make_venv: $*" >&2
    exit 1
}

command -v "$python" >/dev/null || fail "$python not found; install Python 3.11 or newer, or set make PYTHON=..."
"$python" -c 'import sys; sys.exit(sys.version_info < (3, 11))' ||
    fail "$("$python" --version) is too old; install Python 3.11 or newer, or set make PYTHON=..."

has_venv() { "$python" -c 'import ensurepip, venv' 2>/dev/null; }
has_pip() { "$python" -m pip --version >/dev/null 2>&1; }

# Bootstrap the environment without root by unpacking Debian's python3-pip-whl into a temporary directory.
venv_with_debians_pip() {
    local work status=0
    work=$(mktemp -d)
    mkdir -p "$work/lists/partial" "$work/cache/archives/partial"
    local apt=(apt-get --quiet -o "Dir::State::Lists=$work/lists" -o "Dir::Cache=$work/cache")
    (cd "$work" && "${apt[@]}" update && "${apt[@]}" download python3-pip-whl && dpkg-deb --extract ./*.deb .) \
        >/dev/null 2>&1 &&
        "$python" -m venv --without-pip "$venv" &&
        "$venv/bin/python" "$(echo "$work"/usr/share/python-wheels/pip-*.whl)/pip" install --quiet pip || status=1
    rm -rf "$work"
    return $status
}

create() {
    echo "creating $venv with $("$python" --version) ..."
    ! is_our_env "$venv" || remove_envs "$venv"
    mkdir -p "$venv"
    touch "$venv/$env_marker"
    if ! has_venv && [ "$(id -u)" -eq 0 ] && command -v apt-get >/dev/null; then
        scripts/apt_install.sh python3-venv || true
    fi
    if has_venv; then
        "$python" -m venv "$venv"
    elif has_pip; then
        "$python" -m venv --without-pip "$venv"
        "$python" -m pip --python "$venv/bin/python" install --quiet pip
    elif ! venv_with_debians_pip; then
        fail "$python cannot create a virtual environment; run: sudo apt install python3-venv"
    fi
}

if [ -e "$venv" ] && [ -n "$(ls -A "$venv" 2>&1)" ] && ! is_our_env "$venv"; then
    fail "$venv exists, but make did not create it; move it away, or choose a new directory as in make VENV=.venv-new"
fi
# A working environment may be in use, so it is never replaced.
if is_finished_env "$venv" && "$venv/bin/python" -c 'import pip' 2>/dev/null; then
    echo "updating $venv, which uses $("$venv/bin/python" --version) ..."
else
    create
fi

# --no-compile saves time: most of Ansible's 16,000 files are never used.
# Reduce pip's output to one line per package. Errors still go to standard error.
"$venv/bin/python" -m pip install --no-compile --disable-pip-version-check "$@" |
    while read -r action package rest; do
        case "$action $package $rest" in
        Collecting*) echo "  fetching ${package%%[<>=!~]*}" ;;
        *" grpcio-"*.tar.gz*) echo "  no grpcio wheel for this Python, and compiling it is slow; try make PYTHON=..." ;;
        "Installing collected"*) echo "  installing the packages ..." ;;
        esac
    done
