# Finds and installs what the tests need. Sourced by tests/run.
# shellcheck shell=bash disable=SC2034,SC2154

need_netcat() {
    for netcat in ${NC:-} nc ncat netcat; do ! has "$netcat" || return 0; done
    echo 'tests/run needs netcat: apt install netcat-openbsd, or dnf install nmap-ncat' >&2
    exit 2
}

# Go from 1.21 on fetches the version that go.mod asks for. Debian 12 has 1.19, which is made to fetch the same module.
go_version=$(sed -n 's/^go //p' tests/go/go.mod)
own_go=${XDG_CACHE_HOME:-$HOME/.cache}/holdfast/go-$go_version
has_go() { printf 'go%s\n' "$go_version" "$(env -C tests/go go env GOVERSION 2>/dev/null | tr -d '[:lower:]')" | sort -CV; }
install_go() {
    local module
    if has_go || ! has go; then return; fi
    if [ ! -x "$own_go/bin/go" ]; then
        module=golang.org/toolchain@v0.0.1-go$go_version.0.linux-$(go env GOARCH)
        timeout -k 10 "$part_limit" env -C / go mod download "$module" || return
        # A module has no executable files, and no go.mod below its top.
        mkdir -p "$own_go" && cp -r --no-preserve=mode "$(go env GOMODCACHE)/$module/." "$own_go" &&
            find "$own_go" -name _go.mod -execdir cp _go.mod go.mod ';' && chmod -R +x "$own_go"/{pkg/tool,bin}
    fi
    PATH=$own_go/bin:$PATH
    unset GOROOT
}

# Debian has no Helm, and conda-forge has.
install_helm() {
    local own=$target/helm
    if has helm || ! has micromamba; then return; fi
    [ -x "$own/bin/helm" ] ||
        timeout -k 10 "$part_limit" micromamba create --yes --quiet --prefix "$own" --channel conda-forge kubernetes-helm >/dev/null
    PATH=$PATH:$own/bin
}

install_packages() {
    local tools=()
    ! wants rust || tools+=(strace:strace ip:iproute2 mount:mount mkfs.ext4:e2fsprogs unshare:util-linux setsid:util-linux
        setpriv:util-linux fstrim:util-linux script:bsdutils zsh:zsh fish:fish faketime/libfaketimeMT.so.1:libfaketime)
    ! wants man || tools+=(mandoc:mandoc lowdown:lowdown shellcheck:shellcheck promtool:prometheus)
    ! wants smoke || tools+=(nc.openbsd:netcat-openbsd nc.traditional:netcat-traditional ncat:ncat openssl:openssl)
    ! wants go consul package || tools+=(go:golang-go)
    ! wants consul || tools+=(ip:iproute2 curl:curl)
    ! wants python patroni ui package || tools+=(python3:python3 ensurepip:python3-venv)
    ! wants patroni || tools+=(ip:iproute2)
    ! wants ui || tools+=(chromium-headless-shell:chromium-headless-shell chromedriver:chromium-driver npm:npm)
    ! wants package || tools+=(dpkg-shlibdeps:dpkg-dev lintian:lintian rpmlint:rpmlint rpm:rpm mmdebstrap:mmdebstrap
        systemd-nspawn:systemd-container promtool:prometheus zsh:zsh fish:fish jq:jq curl:curl ip:iproute2
        dig:bind9-dnsutils podman:podman runc:runc podman/netavark:netavark podman/aardvark-dns:aardvark-dns
        iptables:iptables docker-compose:docker-compose lowdown:lowdown)
    install "${tools[@]}"
}

venv=$target/python-interop patroni=$target/patroni axe=$target/axe-core
has_patroni() { cmp -s tests/patroni/requirements.txt "$patroni/installed"; }

# Under root, Patroni runs as `nobody`, who may be unable to follow the links in the path. So it gets the program itself.
system_python=$(python3 -c 'import os, sys; print(os.path.realpath(sys.executable))' 2>/dev/null)
install_patroni() {
    "$system_python" -m venv --clear "$patroni" && "$patroni/bin/pip" install --quiet -r tests/patroni/requirements.txt &&
        cp tests/patroni/requirements.txt "$patroni/installed"
}

prepare_tools() {
    ! wants go consul || install_go
    if wants python && ! "$venv/bin/python" -c 'import nomad' 2>/dev/null; then
        python3 -m venv "$venv" && "$venv/bin/pip" install --quiet python-nomad==2.1.0
    fi
    if wants patroni && ! has_patroni; then install_patroni; fi
    if wants ui && ! [ -e "$axe/node_modules" ]; then
        npm install --silent --no-save --prefix "$axe" axe-core@4.14.2 || printf 'missing: the npm package axe-core\n'
    fi
    if wants go && has_go; then quietly "$part_limit" env -C tests/go go test -c -o /dev/null .; fi
    ! wants package || quietly "$package_limit" tests/package/make prepare
    ! wants package || quietly "$package_limit" tests/package/image prepare
}
