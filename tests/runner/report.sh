# Runs parts side by side, limits their time, shows their progress and counts their results. Sourced by tests/run.
#
# A test that lacks a tool or a privilege is skipped: it does not count as passed, and is named at the end. A Rust test
# says so by a panic whose message starts with `SKIP: `, a script by a line that starts with `SKIP `, a Go test by t.Skip.
# shellcheck shell=bash disable=SC2034

# Time limits in seconds: a hang is a failure, not a wait. Tests that go on reporting results get `slow_factor` times as
# much, since their sum depends on the machine's speed.
rust_limit=2700 part_limit=600 package_limit=1200 slow_factor=3
progress_seconds=15
niceness=0 may_skip=yes

descendants() {
    grep -s '^PPid:' /proc/[0-9]*/status | awk -F '[/[:blank:]]+' -v top="$1" '
        { parent[$3] = $5 }
        END { for (pid in parent) { up = parent[pid]; while (up != top && up in parent) up = parent[up]; if (up == top) print pid } }'
}

begin() {
    logs=$(mktemp -d) || exit 1
    mkdir "$logs"/{running,reached}
    touch "$logs"/{counts,skips,times,parts,results,failures}
    trap 'kill $(descendants $$) 2>/dev/null; rm -rf "$logs"' EXIT
    trap 'exit 1' INT TERM HUP
    show_progress &
    disown
}

# Prints the running parts, each with the number of its tests that have ended.
show_progress() {
    local log line
    while sleep "$progress_seconds" && [ -d "$logs" ]; do
        line=
        for log in "$logs"/running/*; do
            [ ! -e "$log" ] || line+="; ${log##*/}$(awk '
                /^running [0-9]+ tests?$/ { all = "/" $2 }
                /^test .* \.\.\. |^ok |^FAIL |^--- (PASS|FAIL|SKIP)/ { ended++ }
                END { if (ended || all) printf " %d%s", ended, all }' "$log" 2>/dev/null)"
        done
        printf '[%d:%02d] %s\n' $((SECONDS / 60)) $((SECONDS % 60)) "${line:2}"
    done
}

finish() {
    wait
    printf '\n== the parts, including their waits for the compiler\nstart  wall   CPU seconds\n'
    sort -n "$logs/parts"
    printf '\n== the longest tests\n'
    sort -rn "$logs/times" | head -n 10
    awk 'FILENAME == ARGV[1] { is_skipped[$2]; next }
        $3 == "FAILED" && !($2 ":" in is_skipped) { print (n++ ? "" : "\n== failed tests in Rust\n") $1, $2 }' \
        "$logs"/{skips,results}
    [ ! -s "$logs/failures" ] || { printf '\n== failed parts\n'; cat "$logs/failures"; }
    [ ! -s "$logs/skips" ] || { printf '\n== skipped\n'; sort "$logs/skips"; }
    awk -v s="$(wc -l <"$logs/skips")" '{ p += $1; f += $2 }
        END { printf "\n%d passed, %d failed, %d skipped\n", p, f, s; exit f > 0 }' "$logs/counts"
    exit
}

# --- counting --------------------------------------------------------------------------------------------------------

# count PASSED FAILED
count() {
    echo "$@" >>"$logs/counts"
    [[ $* == *' 0' || -z ${report:-} ]] || touch "$report.failed"
}
check() { if "$@"; then count 1 0; else count 0 1; fi; }
fail() { printf 'error: %s\n' "$1"; count 0 1; }
skip() { printf 'SKIP %s\n' "$1" | tee -a "$logs/skips"; }

# --- parts -----------------------------------------------------------------------------------------------------------

# timed COMMAND...: runs it as the part $title, and records its times for the summary.
timed() {
    local began=$SECONDS seconds TIMEFORMAT='%0U + %0S'
    seconds=$(mktemp -p "$logs")
    # In this shell, the time would include that of other parts which end meanwhile.
    (time "$@" 2>&3 3>&-) 3>&2 2>"$seconds"
    rm -f "$logs/running/$title"
    printf '%5d %5d %5d %s\n' "$began" $((SECONDS - began)) $(($(<"$seconds"))) "$title" >>"$logs/parts"
}

# survived COMMAND...: runs it in a shell of its own, and counts that shell's death as a failure.
survived() { ("$@"; exit 0) || count 0 1; }

# part TITLE COMMAND...: runs it, then prints all that it said.
part() {
    local title=$1 report
    report=$(mktemp -p "$logs")
    { printf '\n== %s\n' "$title"; timed survived "${@:2}"; } >"$report" 2>&1
    cat "$report"
    # A long log may be cut, so its end repeats the failures.
    [ ! -e "$report.failed" ] ||
        { echo "-- $title"; grep -aE -A3 '^\s*(FAIL|--- FAIL|error|thread .* panicked)' "$report" | cut -c -400 | head -n 30; } >>"$logs/failures"
}

# background COMMAND...: its programs get less of the processor. Above 7 they would starve beside any other busy program.
background() { niceness=7 "$@"; }

# One lane of parts says that it has `reached` a point, and others go on `after` that. Every part has a time limit.
reached() { touch "$logs/reached/$1"; }
after() { until [ -e "$logs/reached/$1" ]; do sleep 0.2 && [ -d "$logs" ] || exit 1; done; }

# end_when_silent SECONDS PID: ends a process once $log has not changed for so long.
end_when_silent() {
    while [ $(($(date +%s) - $(stat -c %Y "$log"))) -lt "$1" ]; do sleep 5; done
    printf 'error: no output for %d seconds\n' "$1" >>"$log"
    kill "$2"
}

# logged SECONDS COMMAND...: runs it until it has been silent for so long; $log is the file with what it said.
logged() {
    local command watchdog status=0
    log=$(mktemp -p "$logs")
    ln -sf "$log" "$logs/running/$title"
    nice -n "$niceness" timeout -k 10 $((slow_factor * $1)) "${@:2}" >>"$log" 2>&1 &
    command=$!
    end_when_silent "$1" "$command" >/dev/null 2>&1 &
    watchdog=$!
    wait "$command" || { status=$? && printf 'error: %s ended with %d\n' "$2" "$status" >>"$log"; }
    kill "$watchdog" 2>/dev/null
    return "$status"
}

# quietly SECONDS COMMAND...: the same for a command that is no test. It is shown only if it fails.
quietly() { logged "$@" || { tail -n 40 "$log"; return 1; }; }
