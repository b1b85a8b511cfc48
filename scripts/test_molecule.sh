#!/usr/bin/env bash
# Run the specified Molecule scenarios, or all of them: test_molecule.sh [SCENARIO...]
#
# The virtual environment from `make molecule` must be on PATH. Logs are written to build/molecule-logs, and failed
# tasks are printed at the end. JOBS sets how many scenarios run in parallel (default: the number of cores).
set -euo pipefail
cd "$(dirname "$0")/.."

export logs=$PWD/build/molecule-logs ANSIBLE_NOCOLOR=1 NO_COLOR=1
mkdir -p "$logs"
if [ $# -eq 0 ]; then
    for file in molecule/*/molecule.yml; do
        file=${file%/molecule.yml}
        set -- "${file##*/}" "$@" # reversed, so that the short scenarios run last
    done
fi
for name; do
    shift
    if [[ $name = upgrade || $name = operations || $name = fleet ]] && ! packaging/previous-release.sh >/dev/null; then
        echo "molecule $name: SKIPPED, the previous release is not in the git history"
        continue
    fi
    set -- "$@" "$name"
done
[ $# -gt 0 ] || exit 0

# shellcheck disable=SC2329 # xargs runs it
scenario() {
    local started_at=$SECONDS log=$logs/$1.log
    local command="molecule test -s $1"
    [ "$1" != default ] || command=$(grep '^molecule ' README.md) # run it as the README spells it
    rm -f "$log.failed"
    if sh -c "${command:?README.md has no molecule command}" >"$log" 2>&1; then
        echo "molecule $1: passed after $((SECONDS - started_at)) s"
    else
        echo "molecule $1: FAILED after $((SECONDS - started_at)) s" | tee "$log.failed"
        return 1
    fi
}
export -f scenario

# Print the output of the failed tasks, or the end of the log if no task failed.
failures() {
    {
        awk '/^(TASK|PLAY|RUNNING HANDLER) / { if (failed) printf "%s", text; text = ""; failed = 0 }
             { text = text $0 "\n" }
             /^(fatal|failed): / { failed = 1 }
             END { if (failed) printf "%s", text }' "$1"
        grep --quiet --extended-regexp '^(fatal|failed): ' "$1" || cat "$1"
    } | tail -n 100 | cut -c 1-4000
}

started_at=$SECONDS
status=0
printf '%s\0' "$@" | xargs --null --max-procs="${JOBS:-$(nproc)}" -I '{}' bash -c 'scenario "$1"' bash '{}' || status=1
for name; do
    if [ -e "$logs/$name.log.failed" ]; then
        echo "== molecule $name failed, see build/molecule-logs/$name.log:"
        failures "$logs/$name.log"
    fi
done
echo "molecule: $# scenarios, $([ $status -eq 0 ] && echo all passed || echo not all passed), in $((SECONDS - started_at)) s"
exit $status
