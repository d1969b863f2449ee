# The short way and the way back, from a Consul with ACLs and default deny, or without ACLs. Sourced by ../move.
# shellcheck shell=bash disable=SC2016,SC2034,SC2154 # The machines expand commands, and the files share variables.

# Prints the checksums of the programs' configuration, and the processes that must keep running.
untouched() {
    (cd "$roots" && cksum mv?/etc/consul.d/* mv1/root/{vault.hcl,counter} mv2/root/prometheus.yml mv3/root/worker)
    on mv2 systemctl show -p MainPID -p ActiveState prometheus
    on mv3 systemctl show -p MainPID -p ActiveState worker
}
# programs_work SECRET...: checks every program, and that Vault has these secrets.
programs_work() {
    local name
    for name in "${fleet[@]}"; do step "$name finds all services" await 60 all_resolve "$name"; done
    step "DNS has the external service" await 30 resolves mv3 mail.service.consul "${address[mv0]}"
    step "the worker renews its check, and is in DNS" worker_renews
    step "the counter goes on, and has never fallen back" counts_on
    for name; do step "Vault has the secret \"$name\"" await 30 vault_has "$name"; done
}

[ "$scenario" = open ] || configure_acls
step "Consul starts" start_consul || finish
[ -z "$management" ] || exported=(CONSUL_HTTP_TOKEN="$management")
step "Vault starts" start_vault || finish
vault_token=$(jq -r .root_token "$roots/vault.json")
step "Vault mounts an engine" await 30 vault secrets enable kv
step "and stores a secret" vault kv put kv/before value=before
for name in counter worker prometheus; do step "the $name starts" "start_$name" || finish; done
programs_work before
targets='10.78.0.10:8080 10.78.0.33:8080'
step "Prometheus finds the worker and the external service" await 60 scrapes "$targets"
for name in "${fleet[@]}"; do
    start_probe "$name"
    step "the probe on $name finds all instances" await 30 probe_finds_all "$name"
done
[ "$failed" = 0 ] || finish
before=$(untouched)

say "preparing"
run_page 'Prepare the cluster'
step "the import reports Vault's session" grep 'session "Vault' "$roots/mv0/root/said"
step "and asks for the datacenter" grep -F 'datacenter = "east"' "$roots/mv0/root/said"
step "which the server gets" tell mv0 'sed -i "1i datacenter = \"east\"" /etc/holdfast/holdfastd.toml && systemctl restart holdfastd'
step "before it leads again" await 60 tell mv0 'holdfast kv get counter'
run_page 'If Consul has no ACLs' 'Prepare the machines'
step "Vault stores a secret after the first import" vault kv put kv/between value=between

say "the short way"
run_page 'The short way'
same "all of it was typed" 22 "$typed"
same "the only warning is about the remote callers of mv2" 1 "$(cat "$roots"/mv?/root/switched | grep -c warning)"
step "and names the remedy" grep 'warning.*--local-networks' "$roots/mv2/root/switched"
step "Consul's server stops" on mv0 systemctl stop consul
for name in "${fleet[@]}"; do step "the probe on $name finds all instances again" await 60 probe_finds_all "$name"; done
step "Vault is unsealed, and active in DNS" unseal || finish
programs_work before between
for name in "${fleet[@]}"; do
    on "$name" systemctl stop probe
    echo "the API of $name did not answer for $(gap '$2 == "down"' "$roots/$name/root/probed") s"
done
echo "some lookup failed or was incomplete for $(gap '$2 != 3' "$roots"/mv?/root/probed) s"

# After an error, Prometheus waits 15 seconds. A query with Consul's index would then wait for two minutes.
for port in 8081 8082; do
    began=$SECONDS targets+=" 10.78.0.33:$port"
    step "another worker registers" api mv3 "${secret[worker]}" agent/service/register -X PUT \
        -d "{\"Name\": \"worker\", \"ID\": \"worker-$port\", \"Port\": $port}"
    step "and Prometheus finds it within seconds" await $((port == 8081 ? 25 : 12)) scrapes "$targets"
    echo "Prometheus took $((SECONDS - began)) s"
done
same "no configuration has changed, and Prometheus and the worker were not restarted" "$before" "$(untouched)"
run_page 'After the move'

if [ -n "$management" ]; then
    same "a caller without a token reads no key" 403 "$(status_of mv2 '' kv/counter)"
    same "and registers no service" 403 "$(status_of mv1 '' agent/service/register -X PUT -d '{"Name": "stray"}')"
    same "a token writes only its own keys" 403 "$(status_of mv1 "${secret[counter]}" kv/vault/stray -X PUT)"
    secret[newcomer]=$(new_secret)
    step "consul acl creates a policy and a token" grant mv1 newcomer 'key "counter" { policy = "read" }'
    step "changes a policy" acl mv1 policy update -name counter -rules 'key_prefix "count" { policy = "write" }'
    step "and deletes a token" acl mv1 token delete -id "$(api mv1 "${secret[leaver]}" acl/token/self | jq -r .AccessorID)"
    same "which is then refused" 403 "$(status_of mv1 "${secret[leaver]}" kv/counter)"
fi
step "Vault stores a secret in holdfast" vault kv put kv/after value=after
step "a key is deleted" api mv1 "$management" kv/obsolete -X DELETE
step "and one with flags is added" api mv1 "$management" 'kv/added?flags=7' -X PUT -d new

say "going back"
step "Consul's server starts" on mv0 systemctl start consul
step "and has an old counter" await 60 has mv0 "$management" kv/counter \
    ".[0].Value | @base64d | tonumber < $(tail -n 1 "$roots/mv1/root/counted")"
step "which a further import does not bring back" refused mv0 'holdfast consul import' --force
exported+=(CONSUL_HTTP_ADDR="http://${address[mv0]}:8500")
run_page 'Going back' 'Copy the keys back'
if [ -n "$management" ]; then
    run_page 'Copy the tokens back'
    silent "Consul has taken every policy, role and token" grep -v '^only in Consul: token ' "$roots/mv1/root/said"
fi
run_page 'Switch the machines back'
step "Consul answers again" await 60 has mv1 "$management" agent/self '.Config.Version | contains("holdfast") | not'
step "Vault is unsealed, and active in DNS" unseal || finish
programs_work before between after
same "the deleted key stays deleted" 404 "$(status_of mv1 "$management" kv/obsolete)"
step "the added key has its flags" has mv1 "$management" kv/added '.[0].Flags == 7'
if [ -n "$management" ]; then
    same "the new token works" 200 "$(status_of mv1 "${secret[newcomer]}" kv/counter)"
    same "the changed policy applies" 200 "$(status_of mv1 "${secret[counter]}" kv/countdown -X PUT)"
    same "the deleted token stays refused" 403 "$(status_of mv1 "${secret[leaver]}" kv/counter)"
fi
