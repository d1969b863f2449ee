# Builds and runs the Rust tests. Sourced by tests/run.
# shellcheck shell=bash disable=SC2034,SC2154

# These tests saturate the processor and then time their servers, so nothing else may take the processor from them.
flood_tests=(overload::{a_flood_of_writes_costs_neither_the_leader_nor_a_heartbeat,calls_over_the_handler_queue_limit_are_refused})
wrapper=()

# build [--optimized] NAME...: builds these programs of tests in the background, so that each can start as soon as it is
# ready. The compiler's messages are shown at once.
build() {
    local name title="compiling ${*#--}"
    {
        touch "$logs/running/$title"
        timed compile "$@"
        for name; do [[ $name == -* || -e $logs/reached/$name ]] || { fail "$name was not built"; reached "$name"; }; done
    } &
}

compile() {
    local path file
    nice -n 5 timeout -k 10 "$rust_limit" tests/build "$@" | while read -r path; do
        file=${path##*/} file=${file%-*}
        ln -s "$path" "$logs/reached/${file/holdfast/units}"
    done
    [ "${PIPESTATUS[0]}" = 0 ] || fail 'the tests do not compile'
}

# when_built NAME...: waits for these programs, and fails if one did not compile.
when_built() {
    local name
    for name; do after "$name" && [ -x "$logs/reached/$name" ] || return; done
}

# rust_tests NAME COMMAND...: adds up what Rust's test runner says, and the end of its time as one failure.
rust_tests() {
    logged "$rust_limit" "${@:2}"
    grep -avE '^test .* \.\.\. (ok|ignored)\b|^running [0-9]+ tests?$|running for over 60 seconds$|^$' "$log"
    sed -nE 's/^test (.*) \.\.\. .* <([0-9.]+)s>$/\2 \1/p' "$log" >>"$logs/times"
    sed -nE "s/^test ([^ ]+) (- should panic )?\.\.\. (ok|FAILED|ignored).*/$1 \1 \3/p" "$log" >>"$logs/results"
    # The runner takes a skip for a failure and then ends with 101.
    count "$(awk -v skips="$logs/skips" -v may_skip="$may_skip" '
        /^---- .* stdout ----$/ { test = $2 }
        may_skip && panicked && sub(/^SKIP: /, "") { print "SKIP " test ": " $0 >>skips; skipped++ }
        { panicked = index($0, "thread \047" test "\047 ") == 1 && /panicked at/ }
        /^test result:/ { ended = 1; p += $4; f += $6 }
        /^error/ && !(skipped && / ended with 101$/) { wrong = 1 }
        END {
            if (skipped) print "failures above that are skips, and counted as such: " skipped | "cat >&2"
            f -= skipped
            print p + 0, (f > 0 ? f : !ended || wrong)
        }' "$log")"
}

# program NAME OPTION...: every test says how long it took, which the runner does only for a compiler's own.
program() {
    when_built "$1" || return
    RUSTC_BOOTSTRAP=1 rust_tests "${label:-$1}" "${wrapper[@]}" "$(realpath "$logs/reached/$1")" \
        -Zunstable-options --report-time "${@:2}"
}

# as_newcomer COMMAND...: keeps the promise of the first level true on a machine that has everything. Its tests find only
# the programs of every Linux system, may skip nothing, and lose root's privileges where a user namespace can be had.
as_newcomer() {
    local may_skip='' folder name wrapper=(unshare --map-user=1000 --map-group=1000)
    folder=$(mktemp -d -p "$logs")
    for name in awk bash cat chmod cmp cp cut date echo env false grep gzip head id install kill ldd ls mkdir mkfifo \
        mktemp mv printenv printf rm sed seq sh sleep sort stat tail tar tee test timeout touch tr true wc yes; do
        ln -s "$(type -P "$name")" "$folder/"
    done
    [ "$(id -u)" = 0 ] && "${wrapper[@]}" true 2>/dev/null || wrapper=()
    wrapper+=(env "PATH=$folder")
    "$@"
}

whole_simulation() {
    program simulation --include-ignored || return
    ! grep -q 'stale seed: ' "$log" || echo 'Mutants had to search for a seed. "tests/seeds mutants" records the new ones.'
}

over_postgres() {
    label=postgres HOLDFAST_TEST_ENGINE=postgres program daemons --test-threads 4 variables::{recorded,history}:: \
        {port,locks}::calls:: acl::{tokens,consul}:: client_library::
}

# shellcheck disable=SC2086
doc_tests() { rust_tests doc cargo test --locked "${cargo_options[@]}" $HOLDFAST_FEATURES --doc; }

# The script's status 3 says that there is no release to compare with.
released_api() {
    logged "$rust_limit" tests/released/signatures
    case $? in
    0) count 1 0 ;;
    3) skip 'missing: the git history: THE RELEASED API WAS NOT CHECKED' ;;
    *) cat "$log" && count 0 1 ;;
    esac
}

# Builds the programs of the latest release ahead of their tests, which report it if that fails.
released_programs() { [ -n "${HOLDFASTD_PREVIOUS:-}" ] || quietly "$rust_limit" tests/released/build; }

# Fails for each test that has not run exactly once. A skipped test has run, and is named at the end.
audit() {
    local name wrong
    wrong=$(for name in units library daemons clusters simulation; do
        "$logs/reached/$name" --list | sed -n "s/^\(.*\): test$/$name \1/p"
    done | awk 'NR == FNR { if ($3 != "ignored") runs[$1 " " $2]++; next }
        runs[$0] != 1 { print "ran " runs[$0] + 0 " times: " $0 }' "$logs/results" -)
    if [ -z "$wrong" ]; then count 1 0; else fail "tests were left out or repeated:"$'\n'"$wrong"; fi
}
