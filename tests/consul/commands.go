package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
)

// Of a step's result, these parts are compared.
const (
	everything = iota
	// withoutErrors leaves out standard error, which quotes a server or a library.
	withoutErrors
	onlyStatus
)

// A step is a line for the shell, in which $consul is the command. The steps share a directory.
type step struct {
	compared int
	line     string
}

// helpers has the shell functions of the steps. id takes the first ID from an output.
const helpers = `id() { sed -n 's/^\(Accessor\)\?ID: *//p' "$1" | head -n 1; }
http() { curl -sS -X PUT -H "X-Consul-Token: $CONSUL_HTTP_TOKEN" "$CONSUL_HTTP_ADDR/v1/$1"; }
index() { $consul kv get -detailed "$1" | sed -n 's/^ModifyIndex *//p'; }
`

var steps = []step{
	{onlyStatus, `$consul version`},
	{onlyStatus, `$consul -v`},
	{onlyStatus, `$consul info`},
	{onlyStatus, `$consul info -http-addr=127.0.0.1:1`},
	{onlyStatus, `$consul members`},
	{onlyStatus, `$consul members -detailed`},
	{onlyStatus, `$consul members -status=failed`},
	{onlyStatus, `$consul members -status='('`},
	{onlyStatus, `$consul members -http-addr 127.0.0.1:1`},
	{onlyStatus, `$consul members -absent`},
	{onlyStatus, `$consul keygen`},
	{onlyStatus, `$consul absent`},
	{onlyStatus, `$consul kv`},
	{onlyStatus, `$consul acl policy`},
	{onlyStatus, `$consul kv get -help`},
	{everything, `$consul keygen | base64 -d | wc -c`},
	{everything, `$consul reload`},
	{withoutErrors, `$consul reload -http-addr=127.0.0.1:1`},
	{withoutErrors, `$consul join`},
	{withoutErrors, `$consul join 127.0.0.1:1`},
	{withoutErrors, `$consul force-leave`},

	{everything, `mkdir good; echo '{"data_dir": "data", "bind_addr": "127.0.0.1"}' >good/a.json; $consul validate good`},
	{everything, `echo 'service { name = "web" port = 80 }' >good/b.hcl; $consul validate good/a.json good/b.hcl`},
	{everything, `$consul validate -quiet good`},
	{withoutErrors, `echo notes >good/README; $consul validate good | tail -n 1`},
	{everything, `cp good/a.json plain; $consul validate -config-format=json plain`},
	{withoutErrors, `$consul validate`},
	{withoutErrors, `$consul validate absent.json`},
	{withoutErrors, `echo '{' >cut.json; $consul validate good/a.json cut.json`},
	{withoutErrors, `echo '{"data_dri": "x"}' >misspelt.json; $consul validate good/a.json misspelt.json`},
	{withoutErrors, `echo '{"server": "perhaps"}' >type.json; $consul validate good/a.json type.json`},

	{everything, `$consul kv put app/a one`},
	{everything, `$consul kv put app/b/c`},
	{everything, `printf 'two\n\0\377' | $consul kv put -flags=18446744073709551615 app/bytes -`},
	{everything, `echo text >file; $consul kv put 'app/a b?&#%2F+[é]:"' @file`},
	{everything, `$consul kv put -base64 app/coded b25l`},
	{everything, `$consul kv put app/negative -1`},
	{withoutErrors, `$consul kv put app/a @absent`},
	{everything, `$consul kv put`},
	{withoutErrors, `$consul kv put app/a one two`},
	{withoutErrors, `$consul kv put -token=wrong app/a two`},
	{everything, `$consul kv get app/a`},
	{everything, `$consul kv get /app/bytes`},
	{everything, `$consul kv get -detailed app/bytes`},
	{everything, `$consul kv get -detailed -base64 app/coded`},
	{everything, `$consul kv get -recurse app`},
	{everything, `$consul kv get -recurse -base64`},
	{everything, `$consul kv get -recurse -detailed app/b`},
	{everything, `$consul kv get -keys app/`},
	{everything, `$consul kv get -keys -separator= app`},
	{everything, `$consul kv get -keys absent/`},
	{everything, `$consul kv get -recurse absent/`},
	{everything, `$consul kv get -stale -datacenter=dc1 app/a`},
	{everything, `$consul kv get absent`},
	{everything, `$consul kv get`},
	{everything, `echo "$CONSUL_HTTP_TOKEN" >token; CONSUL_HTTP_TOKEN= $consul kv get -token-file=token app/a`},
	{everything, `CONSUL_HTTP_TOKEN= CONSUL_HTTP_TOKEN_FILE=token $consul kv get app/a`},
	{withoutErrors, `CONSUL_HTTP_SSL=True CONSUL_HTTP_ADDR=${CONSUL_HTTP_ADDR#http://} $consul kv get app/a`},
	{everything, `$consul kv put -cas -modify-index=1 app/a two`},
	{everything, `$consul kv put -cas -modify-index="$(index app/a)" app/a two`},
	{everything, `http session/create | grep -o '[0-9a-f-]\{36\}' >session; $consul kv put -acquire -session="$(cat session)" lock`},
	{everything, `$consul kv get -detailed lock`},
	{everything, `$consul kv put -release -session="$(cat session)" lock`},
	{everything, `$consul kv put -release -session="$(cat session)" lock`},
	{everything, `$consul kv put -acquire lock`},
	{everything, `$consul kv export app | tee export`},
	{everything, `$consul kv export absent`},
	{everything, `$consul kv delete -cas -modify-index=1 app/a`},
	{withoutErrors, `$consul kv delete -cas app/a`},
	{everything, `$consul kv delete -modify-index=1 app/a`},
	{everything, `$consul kv delete -cas -modify-index="$(index app/a)" app/a`},
	{everything, `$consul kv delete absent`},
	{everything, `$consul kv delete`},
	{everything, `$consul kv delete -recurse app`},
	{everything, `$consul kv import @export`},
	{everything, `$consul kv import - <export`},
	{everything, `$consul kv import '[{"Key": "null", "VALUE": null}, {"key": "absent"}]'`},
	{withoutErrors, `$consul kv import '[{"key": "bad", "value": "!"}]'`},
	{withoutErrors, `$consul kv import`},
	{everything, `$consul kv export`},

	{withoutErrors, `$consul acl bootstrap`},
	{everything, `echo 'key_prefix "app/" { policy = "read" }' >rules
		$consul acl policy create -name=read -description='Reads keys' -rules=@rules | tee policy`},
	{everything, `$consul acl policy create -name=write -valid-datacenter=dc1 -valid-datacenter=dc2 -rules=- <rules`},
	{withoutErrors, `$consul acl policy create -name=read -rules=@rules`},
	{withoutErrors, `$consul acl policy create -name=bad -rules='key {'`},
	{withoutErrors, `$consul acl policy create -rules=@rules`},
	{everything, `$consul acl policy read -name=read`},
	{everything, `$consul acl policy read -meta -id="$(id policy | cut -c1-12)"`},
	{withoutErrors, `$consul acl policy read -name=absent`},
	{everything, `$consul acl policy update -id="$(id policy)" -description=Changed`},
	{everything, `$consul acl policy update -name=write -rules='key_prefix "app/" { policy = "write" }'`},
	{everything, `$consul acl policy list | grep -A3 '^write:'`},
	{everything, `$consul acl role create -name=team -policy-name=read -service-identity=web:dc1 | tee role`},
	{withoutErrors, `$consul acl role create -name=empty`},
	// Consul lists identities in a random order.
	{everything, `$consul acl role update -id="$(id role)" -description=Changed -service-identity=db | sort`},
	{everything, `$consul acl role read -name=team | sort`},
	{everything, `$consul acl role list -meta | sort`},
	{everything, `$consul acl token create -description=Reader -policy-id="$(id policy)" -role-name=team | tee token`},
	{everything, `$consul acl token create -service-identity=web -local -expires-ttl=1h`},
	{withoutErrors, `$consul acl token create -policy-name=absent`},
	{withoutErrors, `$consul acl token create`},
	{everything, `sed -n 's/^SecretID: *//p' token >secret; $consul kv get -token-file=secret app/a`},
	{withoutErrors, `$consul kv put -token="$(cat secret)" app/a three`},
	{everything, `$consul acl token read -self -token="$(cat secret)"`},
	// Consul warns of the flag -id.
	{withoutErrors, `$consul acl token read -id="$(id token)"`},
	{withoutErrors, `$consul acl token update -id="$(id token)" -policy-name=write -merge-roles -description=Writer`},
	{everything, `$consul kv put -token="$(cat secret)" app/a three`},
	{withoutErrors, `$consul acl token update -id=anonymous -policy-name=read | grep -v Description`},
	{everything, `$consul acl token clone -accessor-id="$(id token)" -description=Copy | grep -v 'cloned successfully'`},
	{everything, `$consul acl token list | grep -c '^AccessorID'`},
	{withoutErrors, `$consul acl token list -token="$(cat secret)"`},
	{withoutErrors, `$consul acl set-agent-token agent "$CONSUL_HTTP_TOKEN"`},
	{everything, `$consul acl set-agent-token default "$(cat secret)"`},
	{everything, `CONSUL_HTTP_TOKEN= $consul kv put app/a four`},
	{withoutErrors, `$consul acl set-agent-token absent x`},
	{everything, `$consul acl set-agent-token config_file_service_registration "$(cat secret)"`},
	{everything, `$consul acl token read -accessor-id="$(id token)" -format=json | grep -v 'Time"\|Index"\|"Hash"' | tr -d , | sort`},
	{everything, `$consul acl token update -accessor-id="$(id token)" -append-policy-name=read -append-node-identity=n:dc1`},
	{everything, `$consul acl token delete -accessor-id="$(id token)"`},
	{withoutErrors, `$consul acl token delete -accessor-id=30000000-0000-4000-8000-000000000009`},
	{withoutErrors, `$consul acl token read -id="$(id token)"`},
	{everything, `$consul acl role delete -name=team`},
	{everything, `$consul acl policy delete -name=read`},
	{withoutErrors, `$consul acl policy delete`},

	{everything, `$consul acl auth-method create -name=ci -type=jwt -description=Jobs -max-token-ttl=1h -config="$config"`},
	{withoutErrors, `$consul acl auth-method create -name=bare`},
	{everything, `$consul acl auth-method update -name=ci -display-name=CI`},
	{everything, `$consul acl auth-method read -name=ci`},
	{withoutErrors, `$consul acl auth-method read -name=absent`},
	{everything, `$consul acl auth-method list`},
	{everything, `$consul acl binding-rule create -method=ci -bind-type=service -bind-name='${value.sub}' | tee rule`},
	{everything, `$consul acl binding-rule update -id="$(id rule)" -selector='value.sub == web' -description=Web`},
	{everything, `$consul acl binding-rule read -id="$(id rule)"`},
	{everything, `$consul acl binding-rule list -method=ci`},
	{everything, `echo "$jwt" >jwt; $consul login -method=ci -bearer-token-file=jwt -token-sink-file=sink -meta=job=7; stat -c %a sink`},
	{withoutErrors, `$consul login -method=absent -bearer-token-file=jwt -token-sink-file=other`},
	{everything, `CONSUL_HTTP_TOKEN= $consul logout -token-file=sink`},
	{withoutErrors, `CONSUL_HTTP_TOKEN= $consul logout -token-file=sink`},
	{everything, `$consul acl binding-rule delete -id="$(id rule)"`},
	{everything, `$consul acl auth-method delete -name=ci`},

	{everything, `$consul services register -name=web -id=web1 -port=80 -address=127.0.1.1 -tag=b -tag=a -meta=k=v`},
	{everything, `echo 'service { name = "db" check { ttl = "1h" } }' >db.hcl; $consul services register db.hcl`},
	{withoutErrors, `$consul services register`},
	{everything, `$consul catalog datacenters`},
	{everything, `$consul catalog services -tags`},
	{everything, `$consul catalog services -node=alpha`},
	{everything, `$consul catalog nodes -service=web | awk '{ print $1, $3, $4 }'`},
	{everything, `$consul catalog nodes -node-meta=rack=absent`},
	{everything, `$consul maint -enable -service=web1 -reason=Upgrade`},
	{everything, `$consul maint -enable`},
	{everything, `$consul maint | sort`},
	{everything, `$consul maint -disable`},
	{withoutErrors, `$consul maint -disable -service=absent`},
	{everything, `$consul maint -enable -disable`},
	{withoutErrors, `$consul services deregister -id=web`},
	{everything, `$consul services deregister -id=web1`},
	{everything, `$consul services deregister db.hcl`},
	{everything, `$consul operator raft list-peers | awk '{ print $1, $4, $5, $6 }'`},

	{everything, `$consul leave`},
}

const loginConfig = `{"BoundAudiences":["ci"],"JWTSupportedAlgs":["ES256"],"ClaimMappings":{"sub":"sub"},"JWTValidationPubKeys":["` + loginKey + `"]}`

// masks replace what each program chooses.
var masks = []struct {
	pattern *regexp.Regexp
	with    string
}{
	{uuid, "UUID"},
	{re(`(?m)(Index:? +)[1-9]\d+$|((?:Create|Modify) ?Index:? +)\d+$|(Hash: +)[0-9a-f]+$`), "$1$2$3?"},
	// Go writes this character of JSON as an escape.
	{re(`\\u0026`), "&"},
	{re(`(?m)(Time: +)\d{4}-\d\d-\d\d [\d:.]+ \+0000 UTC$`), "$1?"},
}

// commands gives the same lines to Consul's command and to holdfast's, each with its own agent, and compares the results.
func commands(arguments []string) error {
	if len(arguments) > 0 {
		return errors.New(usage)
	}
	scratch, err := os.MkdirTemp("", "commands")
	if err != nil {
		return err
	}
	defer os.RemoveAll(scratch)
	if !isIsolated() {
		return isolate(scratch)
	}
	want, got := peer{isConsul: true, port: 7100, defaultPolicy: "deny"}, peer{port: 7200, defaultPolicy: "deny"}
	link := filepath.Join(scratch, "consul")
	own := filepath.Join(filepath.Dir(os.Getenv("HOLDFASTD")), "holdfast")
	if err := errors.Join(os.Symlink(own, link), want.start(), got.start()); err != nil {
		return err
	}
	failed := 0
	for _, one := range steps {
		if wanted, found := one.run(&want, os.Getenv("CONSUL")), one.run(&got, link); wanted != found {
			failed++
			fmt.Printf("%s\n    want %q\n    got  %q\n", one.line, wanted, found)
		}
	}
	fmt.Printf("%d passed, %d failed\n", len(steps)-failed, failed)
	if failed > 0 {
		return errors.New("the commands differ")
	}
	return nil
}

// run returns the parts of the result that are compared.
func (s step) run(agent *peer, command string) string {
	limit, cancel := context.WithTimeout(context.Background(), requestLimit)
	defer cancel()
	shell := exec.CommandContext(limit, "bash", "-o", "pipefail", "-c", helpers+s.line)
	shell.Dir = agent.folder
	shell.Env = []string{
		"PATH=" + os.Getenv("PATH"), "TZ=UTC", "consul=" + command, "CONSUL_HTTP_TOKEN=" + managementToken,
		"jwt=" + loginJWT, "config=" + loginConfig,
		fmt.Sprintf("CONSUL_HTTP_ADDR=http://127.0.0.1:%d", agent.port),
	}
	var out, messages bytes.Buffer
	shell.Stdout, shell.Stderr = &out, &messages
	ended := fmt.Sprint(shell.Run())
	parts := []string{ended, out.String(), messages.String()}[:3-s.compared]
	result := strings.Join(parts, "\n")
	for _, mask := range masks {
		result = mask.pattern.ReplaceAllString(result, mask.with)
	}
	return result
}
