# The programs of the short way and their tokens, all set up for Consul: Vault and a counter on mv1, Prometheus on mv2, a
# worker that registers itself on mv3, and an external service. Sourced by ../move.
# shellcheck shell=bash disable=SC2016,SC2034,SC2154 # The machines expand commands, and the files share variables.

# Without ACLs, the secrets stay empty.
declare -A secret=([agent]='' [default]='' [vault]='' [counter]='' [prometheus]='' [worker]='' [leaver]='')

# api NAME SECRET PATH [OPTIONS OF curl]: calls port 8500 of a machine.
api() { on "$1" curl -fsS -m 60 -H "X-Consul-Token: $2" "${@:4}" "http://127.0.0.1:8500/v1/$3"; }
# has NAME SECRET PATH FILTER: whether jq finds the filter true for the answer.
has() { api "$1" "$2" "$3" | jq -e "$4"; }
# status_of NAME SECRET PATH [OPTIONS OF curl]
status_of() { api "$@" -o /dev/null -w '%{http_code}' 2>/dev/null; }
new_secret() { cat /proc/sys/kernel/random/uuid; }
# acl NAME ARGUMENTS OF `consul acl`
acl() { on "$1" env CONSUL_HTTP_TOKEN="$management" consul acl "${@:2}"; }
# grant NAME HOLDER RULES: creates a policy, and a token with the holder's secret.
grant() {
    acl "$1" policy create -name "$2" -rules "$3" && acl "$1" token create -secret "${secret[$2]}" -policy-name "$2"
}

configure_acls() {
    local name tokens
    management=$(new_secret)
    for name in "${!secret[@]}"; do secret[$name]=$(new_secret); done
    for name in mv0 "${fleet[@]}"; do
        case $name in
        mv0) tokens="initial_management = \"$management\"" ;;
        # This agent gets its default token through the API.
        mv1) tokens='' ;;
        *) tokens="default = \"${secret[default]}\"" ;;
        esac
        cat >"$roots/$name/etc/consul.d/acl.hcl" <<END
acl {
  enabled = true
  default_policy = "deny"
  enable_token_persistence = true
  tokens { agent = "${secret[agent]}" $tokens }
}
END
    done
    sed -i -E "s/(\"name\": \"[a-z]+\",)/\1 \"token\": \"${secret[agent]}\",/; s/^service \{/& token = \"${secret[agent]}\"/" \
        "$roots"/mv[123]/etc/consul.d/*
}

create_tokens() {
    local read='node_prefix "" { policy = "read" } service_prefix "" { policy = "read" } agent_prefix "" { policy = "read" }'
    await 60 acl mv0 policy list &&
        grant mv0 agent 'node_prefix "" { policy = "write" } service_prefix "" { policy = "write" }' &&
        grant mv0 default "$read" &&
        grant mv0 vault 'key_prefix "vault/" { policy = "write" } service "vault" { policy = "write" }
            agent_prefix "" { policy = "read" } session_prefix "" { policy = "write" }' &&
        grant mv0 counter 'key "counter" { policy = "write" }' &&
        grant mv0 leaver 'key "counter" { policy = "read" }' &&
        acl mv0 role create -name monitoring -policy-name default &&
        acl mv0 token create -secret "${secret[prometheus]}" -role-name monitoring &&
        acl mv0 token create -secret "${secret[worker]}" -service-identity worker
}

start_consul() {
    local name
    on mv0 systemctl enable --now consul && await 60 has mv0 '' status/leader '. != ""' || return 1
    [ "$scenario" = open ] || create_tokens || return 1
    # A Consul in use has an index far above that of a new cluster.
    api mv0 "$management" 'kv/obsolete?flags=[1-2000]' -X PUT -d old >/dev/null &&
        api mv0 "$management" catalog/register -X PUT -d \
            "{\"Node\": \"hosted\", \"Address\": \"${address[mv0]}\", \"Service\": {\"Service\": \"mail\", \"Port\": 8080}}" || return 1
    for name in "${fleet[@]}"; do on "$name" systemctl enable --now consul || return 1; done
    [ "$scenario" = open ] || await 60 acl mv1 set-agent-token default "${secret[default]}"
}

# unit NAME UNIT COMMAND: starts a program as a unit, which nothing restarts.
unit() {
    printf '%s\n' '[Service]' WorkingDirectory=/root "ExecStart=$3" >"$roots/$1/etc/systemd/system/$2.service"
    on "$1" systemctl start "$2"
}

vault() { on mv1 env HOME=/root VAULT_ADDR=http://127.0.0.1:8200 VAULT_TOKEN="${vault_token:-}" vault "$@"; }
vault_has() { [ "$(vault kv get -field value "kv/$1")" = "$1" ]; }
unseal() {
    await 90 vault operator unseal "$(jq -r '.unseal_keys_b64[0]' "$roots/vault.json")" &&
        await 90 resolves mv2 active.vault.service.consul "${address[mv1]}"
}
start_vault() {
    cat >"$roots/mv1/root/vault.hcl" <<END
storage "consul" { token = "${secret[vault]}" }
listener "tcp" {
  address = "127.0.0.1:8200"
  tls_disable = true
}
api_addr = "http://${address[mv1]}:8200"
disable_mlock = true
END
    unit mv1 vault 'vault server -config vault.hcl' && await 90 on mv1 curl -fsS 127.0.0.1:8200/v1/sys/seal-status &&
        vault operator init -key-shares 1 -key-threshold 1 -format json >"$roots/vault.json" && unseal
}

# The counter notes each value that it has written, so a value that falls back appears twice.
start_counter() {
    cat >"$roots/mv1/root/counter" <<END
call() { curl -fsS -m 10 -H 'X-Consul-Token: ${secret[counter]}' "\$@" '127.0.0.1:8500/v1/kv/counter?raw'; }
while sleep 0.5; do
    value=\$(call) && call -X PUT -o /dev/null -d \$((value + 1)) && echo \$((value + 1)) >>counted
done
END
    : >"$roots/mv1/root/counted"
    api mv1 "${secret[counter]}" kv/counter -X PUT -d 0 && unit mv1 counter 'sh counter'
}
has_lines() { [ "$(wc -l <"$1")" -ge "$2" ]; }
# grows FILE LINES: whether the file gets that many more lines.
grows() { await 60 has_lines "$1" $(($(wc -l <"$1") + $2)); }
counts_on() { grows "$roots/mv1/root/counted" 3 && sort -cnu "$roots/mv1/root/counted"; }

# The worker registers only once, and notes each renewal that was accepted.
start_worker() {
    cat >"$roots/mv3/root/worker" <<END
put() { curl -fsS -m 10 -X PUT -H 'X-Consul-Token: ${secret[worker]}' -d "\$2" "127.0.0.1:8500/v1/agent/\$1"; }
put service/register '{"Name": "worker", "Port": 8080, "Check": {"TTL": "10s"}}' || exit
while sleep 1; do put check/pass/service:worker '' && echo >>renewed; done
END
    : >"$roots/mv3/root/renewed"
    unit mv3 worker 'sh worker'
}
worker_renews() { grows "$roots/mv3/root/renewed" 2 && await 30 resolves mv1 worker.service.consul 10.78.0.33; }

start_prometheus() {
    cat >"$roots/mv2/root/prometheus.yml" <<END
scrape_configs:
  - job_name: consul
    consul_sd_configs:
      - {server: "127.0.0.1:8500", token: "${secret[prometheus]}", services: [worker, mail], refresh_interval: 1s}
END
    unit mv2 prometheus 'prometheus --config.file prometheus.yml --storage.tsdb.path data --web.listen-address 127.0.0.1:9090'
}
# scrapes ADDRESSES: whether Prometheus has exactly these targets.
scrapes() {
    local targets
    targets=$(on mv2 curl -fsS 127.0.0.1:9090/api/v1/targets | jq -r '.data.activeTargets[].labels.instance' | sort | xargs)
    echo "$targets"
    [ "$targets" = "$1" ]
}

# Each machine notes ten times a second how many healthy instances of `web` its agent reports, or `down`.
start_probe() {
    cat >"$roots/$1/root/probe" <<'END'
while sleep 0.1; do
    found=down
    answer=$(curl -fs -m 5 '127.0.0.1:8500/v1/health/service/web?passing') && found=$(grep -o '"Service":"web"' <<<"$answer" | wc -l)
    echo "$EPOCHREALTIME $found"
done >probed
END
    unit "$1" probe 'bash probe'
}
probe_finds_all() { [[ $(tail -n 1 "$roots/$1/root/probed") == *' 3' ]]; }
# gap CONDITION FILE...: the seconds from the first probe that meets awk's condition to the probe after the last.
gap() {
    awk "FNR == 1 { was = 0 } was && \$1 > to { to = \$1 } { was = $1 } was && (!from || \$1 < from) { from = \$1 }
        END { printf \"%.1f\", to - from }" "${@:2}"
}
