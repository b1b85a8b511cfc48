# shellcheck shell=sh
# Functions that keep the Makefile from modifying or deleting a directory that it did not create.

env_marker=.created-by-replicad

# is_finished_env DIR: whether the Makefile has completed an installation in it.
is_finished_env() { [ -e "$1/.ready" ] || [ -e "$1/.ready-to-run" ]; }

is_our_env() {
    [ ! -e "$1/$env_marker" ] || return 0
    # Release 0.7 wrote no marker, and another project may use the same names for its stamps.
    [ -e "$1/pyvenv.cfg" ] && is_finished_env "$1" &&
        { [ -e "$1/bin/replicad-cli" ] || [ -e "$1/../replicad/__init__.py" ]; }
}

remove_envs() {
    for directory; do
        if is_our_env "$directory"; then
            rm -rf -- "$directory" || return
        elif [ -e "$directory" ]; then
            echo "keeping $directory, because make did not create it" >&2
        fi
    done
}
