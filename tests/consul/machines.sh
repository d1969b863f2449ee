# shellcheck shell=bash disable=SC2034 # The scripts read `daemon`.
# Adds machines to cluster.sh. Each is a network namespace, and the script fills `address` with theirs.
# shellcheck source=tests/consul/cluster.sh
. "$(dirname "$0")/cluster.sh"

declare -A address network daemon
router=10.0.0.254
echo 1 >/proc/sys/net/ipv4/ip_forward

# on MACHINE COMMAND...: runs the command in that machine's network namespace.
on() { nsenter --net="${network[$1]}" "${@:2}"; }

# add_machine NAME: makes a network namespace, whose packets all pass through the script's own.
add_machine() {
    unshare --net sleep infinity &
    network[$1]=/proc/$!/ns/net
    await "$1 has a network" test ! "${network[$1]}" -ef /proc/self/ns/net
    ip link add name "$1" type veth peer name eth0 netns $!
    ip address add "$router" peer "${address[$1]}" dev "$1"
    ip link set dev "$1" up
    on "$1" ip -batch - <<END
link set dev lo up
address add ${address[$1]} peer $router dev eth0
link set dev eth0 up
route add 10.0.0.0/16 via $router
END
}

# cut_off MACHINE...: silently drops all packets between these machines and the others.
cut_off() {
    local inside outside
    for inside; do
        for outside in "${!address[@]}"; do
            [[ " $* " != *" $outside "* ]] || continue
            echo "rule add priority 1 from ${address[$inside]} to ${address[$outside]} blackhole"
            echo "rule add priority 1 from ${address[$outside]} to ${address[$inside]} blackhole"
        done
    done | ip -batch -
}

heal() { ip rule flush priority 1; }

# start_daemon MACHINE FILE
start_daemon() {
    nsenter --net="${network[$1]}" holdfastd -c "$1/$2" >>"$1.log" 2>&1 &
    daemon[$1]=$!
    disown
}
