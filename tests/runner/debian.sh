# Installs Debian's packages, and finds the features that they allow. Sourced by tests/run and .ci/run.
# shellcheck shell=bash

has() { command -v "$1" >/dev/null 2>&1; }

# installed NAME: whether there is such a command or, for a name with a slash, such a library.
installed() {
    case $1 in
    */*) compgen -G "/usr/lib/*/$1" || compgen -G "/usr/lib*/$1" ;;
    # Debian has these programs outside of the path.
    initdb) has initdb || compgen -G '/usr/lib/postgresql/*/bin/initdb' ;;
    ensurepip) python3 -c 'import ensurepip' ;;
    *) has "$1" ;;
    esac >/dev/null 2>&1
}

# install NAME:PACKAGE...: installs the Debian packages of what is missing, or names them all in one line.
install() {
    local package missing apt=(env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends)
    mapfile -t missing < <(missing_packages "$@")
    if [ "${#missing[@]}" -gt 0 ] && has apt-get && [ "$(id -u)" = 0 ]; then
        printf 'installing: %s\n' "${missing[*]}"
        {
            apt-get update -qq
            # One package that cannot be had must not cost the others.
            "${apt[@]}" "${missing[@]}" || for package in "${missing[@]}"; do "${apt[@]}" "$package"; done
        } >/dev/null 2>&1
        mapfile -t missing < <(missing_packages "$@")
    fi
    [ "${#missing[@]}" = 0 ] || printf 'tools are missing, so tests will be skipped: sudo apt-get install %s\n' "${missing[*]}"
}
missing_packages() { for tool; do installed "${tool%:*}" || echo "${tool#*:}"; done | sort -u; }

# The engine postgres is tested where libpq can be had, and PostgreSQL with it. Everything is built with the same features,
# so that nothing is compiled twice.
choose_features() {
    export HOLDFAST_FEATURES=''
    install pg_config:libpq-dev initdb:postgresql
    if has pg_config && installed initdb; then HOLDFAST_FEATURES='--features postgres'; fi
}
