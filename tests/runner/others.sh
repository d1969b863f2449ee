# The parts that are not Rust tests. Sourced by tests/run.
# shellcheck shell=bash disable=SC2154

# script SECONDS COMMAND...: counts the results of a script that ends with `name: N passed, M failed`.
script() {
    local sums
    logged "$@"
    grep -av '^ok ' "$log"
    grep '^SKIP' "$log" >>"$logs/skips"
    sums=$(sed -nE 's/^(package|ui|python|patroni): ([0-9]+) passed, ([0-9]+) failed(, [0-9]+ skipped)?$/\2 \3/p' "$log")
    count "${sums:-0 1}"
}

# Prints every file that ends in .sh or names a shell in its first line.
shell_scripts() {
    find .ci packaging tests -type f -exec awk '
        FILENAME ~ /\.sh$/ || /^#(!.*[\/ ]| shellcheck shell=)(ba)?sh( |$)/ { print FILENAME }
        { nextfile }' {} + | sort
}

pages() {
    local scripts
    if has mandoc && has lowdown; then
        rm -rf "$target/man"
        check packaging/manual "$target/man"
        for page in "$target"/man/man?/*; do check mandoc -T lint -W warning "$page"; done
    else skip 'missing: mandoc or lowdown: THE MAN PAGES WERE NOT CHECKED'; fi
    for page in man/*.7.md; do
        grep -q '^```console' "$page" || continue
        grep -rqF "${page#man/}" tests/{package,runner} tests/consul/{move,sites} || fail "no script types the commands of $page"
    done
    if has shellcheck; then
        mapfile -t scripts < <(shell_scripts)
        check quietly "$part_limit" shellcheck -x "${scripts[@]}"
    else skip 'missing: shellcheck: THE SCRIPTS WERE NOT CHECKED'; fi
    if has promtool; then check promtool test rules packaging/prometheus/alerts_test.yml
    else skip 'missing: promtool (Debian package prometheus): THE ALERT RULES WERE NOT TESTED'; fi
    install_helm
    if has helm; then check quietly "$part_limit" tests/package/kubernetes/render
    else skip 'missing: helm, or micromamba to install it: THE CHART WAS NOT CHECKED'; fi
}

# smoke NETCAT...
smoke() {
    local nc
    [ -z "$may_skip" ] || has openssl || skip 'missing: openssl: THE SMOKE TEST MADE NO TLS HANDSHAKE'
    for nc; do
        if ! has "$nc"; then skip "missing: $nc: THE SMOKE TEST WAS NOT RUN WITH IT"
        else NC=$nc check quietly 180 tests/smoke.sh; fi
    done
}

go_peers() {
    local failed
    install_go
    has_go || { skip "missing: Go $go_version (https://go.dev/dl/): INTEROP WITH GO PEERS WAS NOT TESTED"; return; }
    logged "$part_limit" env -C tests/go go test -count=1 -timeout 0 -parallel 4 -v ./...
    grep -aE '^\s*--- (FAIL|SKIP)|^FAIL|^ok|^error|panic|_test.go' "$log"
    # A failed test quotes its servers' logs, indented.
    grep -aE '^ {8}.*\b(ERROR|WARN)\b' "$log" | head -n 60
    failed=$(grep -cE '^\s*--- FAIL' "$log") || grep -q '^ok ' "$log" || failed=1
    sed -nE 's/^\s*--- SKIP: (\S+).*/SKIP \1 (Go)/p' "$log" >>"$logs/skips"
    count "$(grep -cE '^\s*--- PASS' "$log")" "$failed"
}

# Runs the tests of Consul's own Go client, with holdfastd in the place of Consul.
consul_client() {
    local lacking=''
    install_go
    unshare --user --map-root-user --net true 2>/dev/null && has ip || lacking='user namespaces or ip'
    has_go || lacking="Go $go_version"
    if [ -n "$lacking" ]; then skip "missing: $lacking: THE TESTS OF CONSUL'S GO CLIENT WERE NOT RUN"
    else check quietly "$part_limit" go run -C tests/consul . clients -v; fi
}

python_client() {
    if "$venv/bin/python" -c 'import nomad' 2>/dev/null; then script "$part_limit" "$venv/bin/python" tests/python/interop.py
    else skip 'missing: python3 with venv, or the package python-nomad: INTEROP WITH THE PYTHON CLIENT WAS NOT TESTED'; fi
}

# A longer run, with HOLDFAST_PATRONI_FAULTS, gets more time.
patroni_cluster() {
    if has_patroni && installed initdb; then
        script $((part_limit + 30 * ${HOLDFAST_PATRONI_FAULTS:-0})) "$patroni/bin/python" tests/patroni/run.py
    else skip 'missing: PostgreSQL, python3 with venv, or the package patroni: PATRONI WAS NOT TESTED'; fi
}

web_page() {
    if has chromium-headless-shell && has chromedriver; then
        AXE=$axe/node_modules/axe-core/axe.min.js script "$part_limit" tests/ui/run
    else skip 'missing: chromium-headless-shell or chromedriver: THE WEB PAGE WAS NOT TESTED'; fi
}

make_packages() {
    has lowdown || { skip 'missing: lowdown: NO PACKAGE OR IMAGE WAS MADE'; return; }
    if has dpkg-shlibdeps; then script "$package_limit" tests/package/make
    else skip 'missing: dpkg-shlibdeps: NO PACKAGE WAS MADE OR INSTALLED'; fi
    script "$package_limit" tests/package/image
}

containers() {
    local archive=("$target"/package-test/image/*.oci.tar)
    if [ -e "${archive[0]}" ]; then script "$package_limit" tests/package/containers/run "${archive[0]}"
    else skip 'missing: the image: NO CONTAINER WAS STARTED'; fi
}

one_machine() {
    script "$package_limit" tests/package/run "$target"/package-test/{one/*.deb,next/*.deb,one/*.rpm}
    script "$package_limit" tests/package/services "$target"/package-test/one/*.deb
    script "$package_limit" tests/package/setups "$target"/package-test/one/*.deb
    script "$package_limit" tests/package/resolver "$target"/package-test/one/*.{deb,rpm}
}

many_machines() { script "$package_limit" tests/package/pages "$target"/package-test/{one,next}/*.deb; }

guides() {
    script "$part_limit" tests/package/migrate
    script "$part_limit" tests/package/tour
    script "$part_limit" tests/package/recipes
    if has go; then script "$part_limit" tests/package/examples; else skip 'missing: Go: THE EXAMPLES WERE NOT RUN'; fi
    for page in holdfast-http.7.md holdfast-access.7.md; do script "$part_limit" tests/package/recipes "man/$page"; done
}
