#!/usr/bin/env bash
# Run make targets one at a time, and print a table of their results and times: run_suites.sh TARGET...
set -uo pipefail
cd "$(dirname "$0")/.." || exit
. scripts/steps.sh

trap 'exit 130' INT # otherwise, Ctrl-C would end only the current suite
commit=$(git describe --always --dirty --exclude '*')
for target; do
    step make "$target"
done
print_table
# The last line covers all suites. A pytest summary would not, because Molecule and the fuzzer print none.
if [ "$status" -eq 0 ]; then
    echo "commit $commit passed"
else
    echo "commit $commit FAILED"
fi
exit "$status"
