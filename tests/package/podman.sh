# Gives podman a storage and settings of its own, which need no systemd and end with the script. Sourced by bash.
# shellcheck shell=bash

# need_podman WHAT TOOL...: ends the script as skipped unless it is root and has podman and these tools.
need_podman() {
    local tool missing=
    [ "$(id -u)" = 0 ] || missing=' root'
    for tool in podman runc unshare "${@:2}"; do command -v "$tool" >/dev/null || missing+=" $tool"; done
    [ -n "$missing" ] || unshare --mount --net --pid --fork true || missing=' the right to create namespaces'
    [ -n "$missing" ] || return 0
    printf 'SKIP missing:%s: %s\n\npackage: 0 passed, 0 failed, 1 skipped\n' "$missing" "$1"
    exit 0
}

# Needs a mount namespace of its own. All of podman's files are then in memory.
own_podman() {
    local own=/var/lib/containers driver=vfs
    mkdir -p $own && mount -t tmpfs -o mode=755 tmpfs $own && mount -t tmpfs tmpfs /dev/shm || return 1
    mkdir $own/{tmp,probe,probe/{lower,upper,work}}
    # vfs copies the whole image for each container. Overlays need attributes that tmpfs has had only since Linux 6.6.
    local layers=lowerdir=$own/probe/lower,upperdir=$own/probe/upper,workdir=$own/probe/work
    if printf '6.6\n%s\n' "$(uname -r)" | sort -CV && mount -t overlay -o "$layers" overlay $own/probe; then
        driver=overlay
    fi
    export CONTAINERS_CONF=$own/containers.conf CONTAINERS_STORAGE_CONF=$own/storage.conf TMPDIR=$own/tmp
    unset CONTAINER_HOST DOCKER_HOST DOCKER_CONTEXT
    cat >"$CONTAINERS_STORAGE_CONF" <<END
[storage]
driver = "$driver"
graphroot = "$own/storage"
runroot = "$own/run"
END
    cat >"$CONTAINERS_CONF" <<END
[containers]
default_ulimits = ["nofile=1024:1024", "nproc=1024:1024"]
log_driver = "k8s-file"
[network]
network_backend = "netavark"
network_config_dir = "$own/networks"
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
pull_policy = "never"
tmp_dir = "$own/libpod"
image_copy_tmp_dir = "$own/tmp"
END
}
