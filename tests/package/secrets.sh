# The checks of a machine's permissions. tests/package/resolver sources this, and calls them on its machine.
# shellcheck shell=bash

machine_profile=/var/lib/holdfast-access/profile.json
admin() { hf env HOLDFAST_PROFILE=/root/admin.json holdfast "$@"; }
as() { hf runuser -u "$1" -- env -C / "${@:2}"; }
app_has() { hf grep -x "app:app $1" /run/lock/app; }
member_reads() { says "$1" as member holdfast var get --item PASSWORD app/db; }
has_agents_ca() { [ "$(hf jq -r .ca $machine_profile)" = "$(hf cat /var/lib/holdfast-relay/enrolment/ca.pem)" ]; }

# Writes /root/token, whose machines may read app/db.
make_granting_token() {
    put /root/web.hcl <<<'namespace "default" { variables { path "app/*" { capabilities = ["read"] } } }'
    await 30 admin var put app/db PASSWORD=first-secret && admin acl policy apply web web.hcl &&
        admin join-token --agent --reusable --policy web --ephemeral | put /root/token 600
}

check_service_with_secret() {
    say "the machine's permissions"
    hf sh -c 'useradd app; useradd other; useradd -G holdfast-access member'
    same "the profile is for root and the group" "640 root:holdfast-access" "$(hf stat -c '%a %U:%G' $machine_profile)"
    silent "systemd-analyze verify" hf systemd-analyze verify --man=no /usr/lib/systemd/system/holdfast-access.{path,service}
    step "var exec --user" says first-secret hf holdfast var exec --user app app/db -- printenv PASSWORD
    step "its command has no permissions, even as a member" refuses 'group holdfast-access' \
        hf holdfast var exec --user member app/db -- holdfast var get app/db
    put /opt/app/server 755 <<'END'
#!/bin/sh
echo "$(id -un):$(id -Gn) $PASSWORD" >/run/lock/app
exec sleep infinity
END
    # shellcheck disable=SC2016
    sed -n '/^<!-- unit: app /,/^```$/{/^<!--/d; /^```/d; p}' man/holdfast-variables.7.md | put /etc/systemd/system/app.service
    step "the unit of holdfast-variables(7) starts" hf systemctl enable --now app
    step "its service has the secret" await 30 app_has first-secret
    step "a member of the group reads it" member_reads first-secret
    step "root sees the leader" grep 127.0.0.1:14647 <<<"$(hf holdfast status 2>&1)"
    step "a command for a process still goes to the agent" refuses "no token was given" hf holdfast operator reload
    for user in root member other; do
        step "$user lists the services" await 20 says web as $user holdfast service list
        step "and the instances" says 127.0.0.1:80 as $user holdfast service info web
    done
    step "doctor finds the profile closed" grep 'is closed to the agent' <<<"$(hf holdfast doctor -c /etc/holdfast/relay.toml)"

    # A running command of root's would store the new CA too.
    hf systemctl stop app
    silent "the unused profile follows ca rotate --compromised" grep -e 'not followed' -e 'still trust' <<<"$(admin ca rotate --compromised 2>&1)"
    step "and drops the old CA" await 30 has_agents_ca
    step "the member still reads" member_reads first-secret
    hf sh -c 'rm /run/lock/app; systemctl start app'
    step "the service starts again" await 30 app_has first-secret
    step "the secret changes" admin var set app/db PASSWORD=second-secret
    step "and reaches the service" await 30 app_has second-secret
}

check_secret_after_reboot() {
    step "the service has its secret after the reboot" await 60 app_has second-secret
    step "and the profile is kept current" hf systemctl is-active holdfast-access.path
    hf systemctl --quiet disable --now app
}

# Installs a script that asks for the secret on every port and socket of the agent, and fails unless each refuses.
put_outsider() {
    put /usr/local/bin/outsider 755 <<END
#!/bin/sh
denied() { "\$@" 2>&1 | grep -qi 'permission denied' || { echo "not refused: \$*"; exit 1; }; }
denied cat $machine_profile
denied holdfast var get app/db
denied holdfast --address 127.0.0.1:4647 var get app/db
denied holdfast --address unix:/run/holdfast-relay/relay.sock var get app/db
denied curl -s -m 5 --unix-socket /run/holdfast-relay/relay.sock http://localhost/v1/var/app/db
denied curl -s -m 5 http://127.0.0.1:4646/v1/var/app/db
denied curl -s -m 5 http://127.0.0.1:4650/v1/kv/app/db
token=/var/lib/holdfast-relay/enrolment/token
[ ! -r \$token ] || denied holdfast --token-file \$token var get app/db
[ -z "\$(dig +short -p 4653 @127.0.0.1 TXT db.app.shop.internal)" ]
END
}

check_outsiders() {
    hf chmod 666 /run/holdfast-relay/relay.sock
    step "another user is told of the group" refuses 'group holdfast-access' as other holdfast var get app/db
    for user in other holdfast-relay; do step "$user is refused everywhere" as $user /usr/local/bin/outsider; done
    step "and so is the command of a check" await 30 check_has outsider '.Status == "passing"'
    step "but root is not" refuses 'not refused' hf /usr/local/bin/outsider
    hf usermod -aG holdfast-access holdfast-relay
    step "doctor warns of an agent in the group" grep 'user holdfast-relay can read' <<<"$(hf holdfast doctor -c /etc/holdfast/relay.toml)"
    hf gpasswd -d holdfast-relay holdfast-access >/dev/null
}

check_purged_permissions() {
    step "purge" hf dpkg -P holdfast
    silent "removes the profile, the group and the units" hf sh -c 'find /var/lib -name holdfast-access
        getent group holdfast-access; systemctl --no-legend --state=active list-units "holdfast-access*"'
}
