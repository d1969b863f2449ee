# shellcheck shell=bash
# Shared by the scripts that run real clients of Consul. Sourcing this file runs the script again in namespaces of its
# own, which have only loopback and end all of its processes, and changes into a scratch folder. A failure keeps it.
set -euo pipefail

if [ -z "${HOLDFAST_ISOLATED:-}" ]; then
    BIN=$(realpath -e "${BIN:?must name the folder with holdfast and holdfastd}")
    scratch=$(mktemp -d)
    if BIN=$BIN HOLDFAST_ISOLATED=$scratch unshare --map-root-user --net --pid --mount-proc --kill-child "$0" "$@"; then
        rm -rf "$scratch"
        echo PASS
        exit
    fi
    echo "FAIL: the logs are in $scratch" >&2
    exit 1
fi

dir=$HOLDFAST_ISOLATED
cd "$dir"
umask 077
# The caller's addresses, tokens and proxies must not reach the programs.
unset "${!HOLDFAST_@}" "${!CONSUL_HTTP_@}" "${!VAULT_@}" "${!NOMAD_@}"
unset {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY
export HOLDFAST_PROFILE=$dir/profile.json CHECKPOINT_DISABLE=1 PATH=$BIN:$PATH:/usr/sbin:/sbin
ip link set lo up

fail() {
    echo "not ok: $1" >&2
    exit 1
}

# check WHAT COMMAND...: the command must succeed at once.
check() {
    "${@:2}" >last.out 2>&1 || { tail -n 40 last.out >&2; fail "$1"; }
    echo "ok ${SECONDS}s: $1"
}

# await WHAT COMMAND...: the command must succeed within two minutes.
await() {
    local end=$((SECONDS + 120))
    until "${@:2}" >last.out 2>&1; do
        [ "$SECONDS" -lt "$end" ] || { tail -n 40 last.out >&2; fail "$1"; }
        sleep 0.5
    done
    echo "ok ${SECONDS}s: $1"
}

# answers URL FILTER: succeeds if a filter of jq is true for the answer, which it prints.
answers() {
    local answer
    answer=$(curl -fsS -m 5 "$1") && echo "$answer" && jq -e "$2" <<<"$answer"
}

has() { answers "http://$consul_address/v1/$1" "$2"; }
get() { curl -fsS -m 5 "http://$consul_address/v1/$1"; }
put() { curl -sS --fail-with-body -m 5 -X PUT -d "${2:-}" "http://$consul_address/v1/$1"; }

# start_cluster PORT [OPTION]: starts the server hf1 from `init` and the agent web1 from `join`, whose RPC port is PORT.
# The option is for its join token.
start_cluster() {
    consul_address=127.0.0.1:$(($1 + 3))
    check "init makes a server" holdfast init --dir hf1 --name hf1 --advertise 127.0.0.1:14647
    holdfastd -c hf1/holdfastd.toml >server.log 2>&1 &
    await "the server gives a join token" sh -c "holdfast join-token --agent ${2:-} >agent.token"
    check "join makes an agent" holdfast join --dir web1 --name web1 --advertise "127.0.0.1:$1" agent.token
    holdfastd -c web1/relay.toml >agent.log 2>&1 &
    await "the agent is in the catalog" has health/node/web1 'any(.Status == "passing")'
}

# new_token NAME: prints the secret of a new token, whose policy is on standard input.
new_token() {
    holdfast acl policy apply "$1" - >/dev/null &&
        holdfast acl token create --name "$1" --policy "$1" --json | jq -er .secret
}
