# For scripts that test packages: counted steps, the commands of the manual, a Debian root, and machines booted from it. Sourced by bash.
# shellcheck shell=bash disable=SC2154 # The script sets `cache`.

passed=0 failed=0 skipped=0
say() { printf '\n-- %s\n' "$*"; }
ok() { passed=$((passed + 1)); printf 'ok   %s\n' "$1"; }
bad() { failed=$((failed + 1)); printf 'FAIL %s\n' "$1"; [ $# -lt 2 ] || printf '%s\n' "$2" | sed 's/^/     /'; }
skip() { skipped=$((skipped + 1)); printf 'SKIP %s\n' "$1"; }
# step NAME COMMAND...: right when the command ends with 0; what it printed is shown when not.
step() {
    local name=$1 printed
    shift
    if printed=$("$@" 2>&1); then ok "$name"; else bad "$name" "$printed"; return 1; fi
}
# silent NAME COMMAND...: right when it prints nothing at all, whatever its status.
silent() {
    local name=$1 printed
    shift
    printed=$("$@" 2>&1)
    if [ -z "$printed" ]; then ok "$name"; else bad "$name" "$printed"; fi
}
# same NAME WANTED GOT
same() { if [ "$2" = "$3" ]; then ok "$1"; else bad "$1" "wanted $2, got $3"; fi; }
# await SECONDS COMMAND...: until it succeeds. The last try, when the time is up, shows its output.
await() {
    local end=$((SECONDS + $1)) pause_ms=10
    shift
    until "$@" >/dev/null 2>&1; do
        [ "$SECONDS" -lt "$end" ] || { "$@" >&2; return; }
        sleep "${pause_ms}e-3"
        [ "$pause_ms" -gt 100 ] || pause_ms=$((pause_ms * 2))
    done
}

# --- the commands of the manual --------------------------------------------------------------------------------------

# read_page PAGE [FIRST [NEXT]]: reads a guide in Markdown or a reference in mdoc, from the heading FIRST up to the
# heading NEXT. Each item of the page gets an entry in the arrays `page_kinds` and `page_texts`. The kinds are:
#   heading       a heading of any level
#   directive     a comment on a line of its own, outside code: `<!-- TEXT -->` in Markdown, `.\" TEXT` in mdoc
#   $, NAME#      a command with that prompt. It continues after a final backslash or pipe, inside single quotes, and
#                 from <<END or <<'END' up to the line END.
#   output        any other line of the block, after a command
#   end           the end of a block
# A block is a `console` fence, or lies between `.Bd -literal` and `.Ed`. A missing heading counts as a failure, and so
# does a prompt outside of a block or inside another command, because no script would type that command.
# shellcheck disable=SC2034 # The scripts read the arrays.
read_page() {
    local prompt='^(\$|[a-z][a-z0-9]+#) (.*)' first=${2:-} next=${3:-} kind text last='' command='' faults=''
    page_kinds=() page_texts=()
    while IFS= read -r text; do
        kind=${text%% *} text=${text#* }
        if [[ $kind == heading && $text == "$first" ]]; then first=''; fi
        [ -z "$first" ] || continue
        if [[ $kind == heading && $text == "$next" ]]; then next=''; break; fi
        if [ -n "$command" ]; then
            [[ $kind == code && ! $text =~ $prompt ]] || { faults="unfinished: $command"; break; }
            command+=$'\n'$text
        elif [[ $kind == code && $text =~ $prompt ]]; then last=${BASH_REMATCH[1]} command=${BASH_REMATCH[2]}
        elif [[ ${text#"${text%%[! ]*}"} =~ $prompt ]]; then faults="not in a block of commands: $text"; break
        elif [ "$kind" = code ]; then [ -z "$last" ] || page_kinds+=(output) page_texts+=("$text")
        elif [ "$kind" != other ]; then last='' page_kinds+=("$kind") page_texts+=("$text"); fi
        if [ -n "$command" ] && is_complete "$command"; then page_kinds+=("$last") page_texts+=("$command") command=''; fi
    done < <(page_lines "$1")
    [[ -n $faults || -z $first$next ]] || faults="no heading: ${first:-$next}"
    [ -z "$faults" ] || { bad "${1##*/} can be typed" "$faults"; return 1; }
}
# page_lines PAGE: prints each line behind its kind, which is heading, directive, code, end or other.
# shellcheck disable=SC2016
page_lines() {
    case $1 in
    *.md) sed -E '
        /^```console$/,/^```$/ { /^```console$/d; s/^```$/end /; t; s/^/code /; b }
        /^```./,/^```$/ { s/^/other /; b }
        s/^#+ /heading /; t
        s/^<!-- (.*) -->$/directive \1/; t
        s/^/other /' "$1" ;;
    *) sed -E '
        /^\.Bd -literal/,/^\.Ed$/ { /^\.Bd /d; s/^\.Ed$/end /; t; s/\\&//g; s/\\e/\\/g; s/^/code /; b }
        s/^\.S[hs] /heading /; t
        s/^\.\\" /directive /; t
        s/^/other /' "$1" ;;
    esac
}
is_complete() {
    local quotes=${1//[^\']/}
    if [[ $1 =~ \<\<\'?END ]]; then [[ $1 == *$'\nEND' ]]; else [[ $1 != *[\\\|] ]] && ((${#quotes} % 2 == 0)); fi
}

# --- a root of Debian ------------------------------------------------------------------------------------------------

in_root=systemd,systemd-sysv,iproute2,procps,netcat-openbsd,ncat,curl,openssl,man-db,jq,gzip,libpq5,bind9-dnsutils

# kept_root: the path of an archive in $cache with a minimal Debian of the release that this machine has.
kept_root() {
    local kept mirror release
    kept=$cache/debian-root-$(echo "$in_root" | cksum | cut -d' ' -f1).tar
    if [ ! -s "$kept" ]; then
        release=$(. /etc/os-release && echo "$VERSION_CODENAME")
        # shellcheck disable=SC2016
        mirror=$(apt-get indextargets --format '$(SITE)' "Codename: $release" 2>/dev/null | sort -u | sed -n 1p)
        # The machines speak English and are thrown away, so they need no translations and no syncs.
        mmdebstrap --variant=minbase --include="$in_root" --hook-dir=/usr/share/mmdebstrap/hooks/merged-usr \
            --dpkgopt=force-unsafe-io --dpkgopt='path-exclude=/usr/share/locale/*' --format=tar \
            "$release" "$kept.new" "$mirror" >"$cache/mmdebstrap.log" 2>&1 && mv "$kept.new" "$kept" || return 1
    fi
    echo "$kept"
}

# fresh_root FOLDER: a new copy of it.
fresh_root() {
    local kept
    kept=$(kept_root) || return 1
    rm -rf "$1"
    mkdir -p "$1" && tar -C "$1" -xpf "$kept"
}

# --- machines: systemd as the first process of a container -----------------------------------------------------------

machines=()
# Several machines in one control group see each other's services, and take them apart: each is born in one of its own.
own_group() {
    local tree
    for tree in /sys/fs/cgroup/systemd /sys/fs/cgroup/unified /sys/fs/cgroup; do
        if [ -w "$tree/cgroup.procs" ] && mkdir -p "$tree/holdfast-test-$1" 2>/dev/null; then
            echo "$BASHPID" >"$tree/holdfast-test-$1/cgroup.procs" 2>/dev/null
        fi
    done
}
# boot NAME FOLDER [OPTIONS OF systemd-nspawn]: starts a machine with a network of its own; inside_NAME is its first process.
boot() {
    local name=$1 folder=$2 leader
    shift 2
    (
        own_group "$name"
        exec systemd-nspawn --quiet --directory="$folder" --machine="$name" --register=no --keep-unit --console=pipe --boot "$@"
    ) </dev/null >"$cache/$name.console" 2>&1 &
    machines+=("$!")
    local parent=$!
    # It has other children before that one.
    await 20 pgrep -x systemd -P "$parent" || return 1
    leader=$(pgrep -x systemd -P "$parent" | sed -n 1p)
    eval "inside_$name=$leader"
    # shellcheck disable=SC2016
    await 60 on "$name" sh -c 'case $(systemctl is-system-running) in running | degraded) ;; *) exit 1 ;; esac'
}
# on NAME COMMAND...: runs it in that machine, for `on_limit` seconds at most (0: for ever).
on() {
    local leader=inside_$1
    shift
    timeout -k 5 "${on_limit:-120}" nsenter --target "${!leader}" --mount --uts --ipc --net --pid --cgroup -- env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin LC_ALL=C.UTF-8 TERM=dumb "$@"
}
no_ends_left() { [[ $(ip -o link show type veth) != *vb-* ]]; }
end_machines() {
    local parent
    for parent in "${machines[@]}"; do
        pgrep -P "$parent" | xargs -r kill -9 2>/dev/null
        kill -9 "$parent" 2>/dev/null
        wait "$parent" 2>/dev/null
    done
    # The kernel takes their ends of the network away a little later; the next machine of the name needs them gone.
    [ "${#machines[@]}" = 0 ] || await 20 no_ends_left
    machines=()
}
