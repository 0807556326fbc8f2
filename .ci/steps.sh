# shellcheck shell=bash
# The functions of .ci/run, which run its steps, report their times, and record a green run.
# Source this file in the root of the checkout, with `set -e`.

clean_commit() { # prints the checkout's commit, or nothing if a file differs from it
    local changes
    changes=$(git status --porcelain --untracked-files=normal) || return
    [ -n "$changes" ] || git rev-parse HEAD
}

# The record of a green run is named after its commit. tools/evidence/release_check.py looks for it.
records=build/ci
tested=$(clean_commit)
[ -z "$tested" ] || rm -f "$records/$tested" # the last run counts

scratch=$(mktemp -d)
echo " seconds  of processor  step" >"$scratch/times"
waiting_for=

step() { # step COMMAND…: run it, and note its time
    local TIMEFORMAT='%0R %0U %0S' measured seconds user_s system_s status=0 verdict=
    echo "holdfast: $*"
    measured=$(mktemp "$scratch/time.XXXXXX")
    # Only the report of `time` goes to the file. Descriptor 3 takes the command's own errors past it.
    { time "$@" 2>&3 3>&-; } 3>&2 2>"$measured" || status=$?
    read -r seconds user_s system_s < <(tail -n 1 "$measured")
    [ "$status" = 0 ] || verdict=": FAILED"
    printf '%8d  %12d  %s\n' "$seconds" "$((user_s + system_s))" "$*$verdict" >>"$scratch/times"
    echo "holdfast: $* took $seconds s$verdict"
    return "$status"
}

beside() { # beside COMMAND…: start a step that runs beside the next ones, until `wait_for_all`
    local log
    log=$(mktemp "$scratch/log.XXXXXX")
    step "$@" >"$log" 2>&1 &
    mv "$log" "$scratch/output.$!"
    waiting_for="$waiting_for $!"
}

wait_for_all() { # wait for the steps that `beside` has started, print their output, and fail if one has failed
    local process status=0
    for process in $waiting_for; do
        wait "$process" || status=$?
        cat "$scratch/output.$process"
    done
    waiting_for=
    return "$status"
}

record_green_run() {
    if [ -n "$tested" ] && [ "$(clean_commit)" = "$tested" ]; then
        mkdir -p "$records"
        cp "$scratch/times" "$records/$tested"
    else
        echo "holdfast: this run tested changes that no commit has, so \`make release-check\` will not accept it"
        git status --short
    fi
}

report_times() {
    wait_for_all || true # some are left only if the run has failed already
    cat "$scratch/times"
    printf '%8d  %12s  %s\n' "$SECONDS" "" "in all; some steps ran side by side"
    rm -rf "$scratch"
}
trap report_times EXIT
