# The three rounds, during which no call may fail. Sourced by ../move.
# shellcheck shell=bash disable=SC2016,SC2034,SC2154 # The machines expand commands, and the files share variables.

for name in mv0 "${fleet[@]}"; do step "Consul starts on $name" on "$name" systemctl enable --now consul || finish; done
start_clients

say "the three rounds"
began=$SECONDS
run_page 'Prepare the cluster' 'If Consul has no ACLs' 'Prepare the machines'
run_page 'Round 1: side by side' 'Round 2: the clients' 'Round 3: the ports'
run_page 'After the move'
same "all of it was typed" 34 "$typed"
step "Consul's server stops" on mv0 systemctl disable --now consul
let_clients_call
for name in "${fleet[@]}"; do
    touch "$roots/$name/root/enough"
    step "the client on $name ends" await 120 fails on "$name" systemctl is-active client
    silent "no call of $name has failed" grep -v '^0 ' "$roots/$name/root/calls"
done
awk -v seconds=$((SECONDS - began)) '{ failed += $1 != 0; slow += $2 > 1; if ($2 > most) most = $2 } END {
    printf "%d calls in %d s: %d failed, %d took over 1 s, the slowest %.1f s\n", NR, seconds, failed, slow, most }' \
    "$roots"/mv?/root/calls

say "afterwards"
for name in "${fleet[@]}"; do
    step "$name finds all services" all_resolve "$name"
    pid=$(on "$name" systemctl show -P MainPID holdfast-relay)
    for more in "--side-by-side $token" "$token" ''; do
        step "a repeated join changes nothing" tell "$name" "holdfast join --json --from-consul /etc/consul.d $more | jq -e '.changed == false'"
    done
    same "and restarts nothing" "$pid" "$(on "$name" systemctl show -P MainPID holdfast-relay)"
done
step "the node has its name and metadata" tell mv3 \
    'curl -fsS "localhost:8500/v1/catalog/service/api?dc=east" | jq -e ".[0] | .Node == \"node-mv1\" and .NodeMeta.rack == \"r1\""'
step "a wildcard serves other machines" resolves mv1 api.service.consul 10.78.0.1 "@${address[mv2]}" -p 8600
on mv2 systemctl stop web
step "the command of a check still guards its service" await 60 resolves mv1 db.service.consul ''

say "a server's machine, with DNS on port 53"
tell mv0 'systemctl disable --now dnsmasq; usermod -aG consul holdfast-relay; cp -a /etc/consul.d /home/' >/dev/null 2>&1
echo 'ports { dns = 53 }' >"$roots/mv0/etc/consul.d/dns.hcl"
step "a directory that the unit hides is refused" refused mv0 "holdfast join --from-consul /home/consul.d $token" ProtectHome
remedy=$(grep -o 'systemctl stop [^`]*dns.socket' "$page")
step "the page has the commands for port 53" test -n "$remedy"
step "the port is refused" refused mv0 "holdfast join --from-consul /etc/consul.d $token" "\"$remedy\""
step "$remedy" tell mv0 "$remedy"
step "the machine joins" tell mv0 "holdfast join --from-consul /etc/consul.d $token"
step "and answers on port 53" await 30 resolves mv0 api.service.east.consul 10.78.0.1 @127.0.0.1
