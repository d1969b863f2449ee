# A fleet with Consul: a server, and three machines whose clients call each other's services. Sourced by ../move.
# shellcheck shell=bash disable=SC2016,SC2034,SC2154 # The machines expand commands, and the files share variables.

fleet=(mv1 mv2 mv3)
declare -A address=([mv0]=10.78.0.10 [mv1]=10.78.0.1 [mv2]=10.78.0.2 [mv3]=10.78.0.3)
# All machines have `web`, and each has one more service that no other has.
names=(web.service.consul api.service.consul db.service.east.consul main.cache.service.consul)

make_image() {
    local root=$roots/image
    mkdir -p "$roots" && mount -t tmpfs -o mode=0755 roots "$roots" && fresh_root "$root" || return 1
    rm -f "$root/var/lib/man-db/auto-update" "$root/etc/resolv.conf"
    echo 'nameserver 127.0.0.1' >"$root/etc/resolv.conf"
    printf '%s\n' no-resolv 'server=/consul/127.0.0.1#8600' >"$root/etc/dnsmasq.d/10-consul"
    install "$consul" "$root/usr/bin/consul" || return 1
    if [ "$scenario" != rounds ]; then
        install "$vault" "$root/usr/bin/vault" && install "$prometheus" "$root/usr/bin/prometheus" || return 1
    fi
    cp "$deb" "$root/one.deb" && chroot "$root" dpkg -i /one.deb && chroot "$root" useradd --system --user-group consul || return 1
    printf '%s\n' '[Service]' User=consul StateDirectory=consul 'ExecStart=/usr/bin/consul agent -config-dir=/etc/consul.d' \
        '[Install]' WantedBy=multi-user.target >"$root/etc/systemd/system/consul.service"
    cat >"$root/usr/local/bin/client" <<'END'
#!/bin/sh
while [ ! -e /root/enough ]; do
    for name; do
        curl -sf -m 20 -o /dev/null -w "%{exitcode} %{time_total} $name $(date +%T) %{errormsg}\n" "http://$name:8080/"
        sleep 0.05
    done
done >/root/calls
END
    chmod +x "$root/usr/local/bin/client"
}

# machine NAME SETTINGS [FILE DEFINITION]: boots a machine, whose Consul has these further settings and services.
machine() {
    local name=$1 root=$roots/$1
    mkdir "$root" && cp -al "$roots/image/usr" "$root/" &&
        find "$roots/image" -mindepth 1 -maxdepth 1 ! -name usr -exec cp -a -t "$root" {} + || return 1
    echo "$name" >"$root/etc/hostname"
    mkdir "$root/etc/consul.d"
    printf '%s\n' 'datacenter = "east"' 'data_dir = "/var/lib/consul"' 'disable_update_check = true' \
        "node_name = \"node-$name\"" "retry_join = [\"${address[mv0]}\"]" "$2" >"$root/etc/consul.d/consul.hcl"
    if [ $# -gt 2 ]; then
        echo "$4" >"$root/etc/consul.d/$3"
        echo '{"service": {"name": "web", "port": 8080, "check": {"http": "http://localhost:8080/", "interval": "5s"}}}' \
            >"$root/etc/consul.d/web.json"
    fi
    chroot "$root" sh -c 'chown -R consul: /etc/consul.d && chmod 0750 /etc/consul.d && chmod 0640 /etc/consul.d/*' &&
        boot "$name" "$root" --network-bridge=hfbridge --resolv-conf=off &&
        on "$name" sh -c "ip addr add ${address[$name]}/24 dev host0 && ip link set host0 up" &&
        on "$name" systemd-run --quiet --unit web ncat -lk 8080 -c 'sed -n "/^.$/q"; printf "HTTP/1.0 200 OK\r\n\r\n"'
}

# Boots the machines, on which Consul does not run yet.
make_fleet() {
    ip link set lo up && ip link add hfbridge type bridge && ip link set hfbridge up || return 1
    machine mv0 "server = true bootstrap_expect = 1 bind_addr = \"${address[mv0]}\" client_addr = \"0.0.0.0\"" &&
        machine mv1 "bind_addr = \"${address[mv1]}\" node_meta { rack = \"r1\" }" \
            api.hcl 'service { name = "api" port = 8080 check { tcp = "localhost:8080" interval = "5s" } }' &&
        machine mv2 "bind_addr = \"${address[mv2]}\" client_addr = \"0.0.0.0\" enable_local_script_checks = true" \
            db.hcl 'service { name = "db" port = 8080 check { args = ["curl", "-sf", "localhost:8080"] interval = "5s" } }' &&
        machine mv3 'bind_addr = "10.78.0.33"' \
            cache.json '{"services": [{"name": "cache", "id": "cache-1", "port": 8080, "tags": ["main"]}]}' &&
        # The route to the servers has the other address.
        on mv3 ip addr add 10.78.0.33/24 dev host0
}

# resolves NAME QUESTION ADDRESSES [OPTIONS OF dig]
resolves() { [ "$(on "$1" dig +short +time=1 "$2" "${@:4}" | sort | xargs)" = "$3" ]; }
all_resolve() {
    resolves "$1" "${names[0]}" '10.78.0.1 10.78.0.2 10.78.0.33' && resolves "$1" "${names[1]}" 10.78.0.1 &&
        resolves "$1" "${names[2]}" 10.78.0.2 && resolves "$1" "${names[3]}" 10.78.0.33
}
calls() { wc -l <"$roots/$1/root/calls"; }
has_called() { [ "$(calls "$1")" -ge "$2" ]; }
# Waits until every client has called every name five more times, so that each state of the fleet is tried.
let_clients_call() {
    local name
    declare -A goal
    for name in "${fleet[@]}"; do goal[$name]=$(($(calls "$name") + 5 * ${#names[@]})); done
    for name in "${fleet[@]}"; do await 120 has_called "$name" "${goal[$name]}" || bad "the client on $name calls"; done
}

start_clients() {
    local name
    for name in "${fleet[@]}"; do
        step "$name finds all services through Consul" await 120 all_resolve "$name" || finish
        on "$name" systemd-run --quiet --unit client /usr/local/bin/client "${names[@]}"
        step "and its client begins" await 30 test -s "$roots/$name/root/calls" || finish
    done
}
