#!/usr/bin/env bash
# Runs the commands of deploy/compose.yaml without a container engine.
#
# Usage: scripts/scenarios/compose.sh BINARY
#
# `docker-compose config` checks the file, and gives each service's command, host name and volumes.
# The user, most variables and the health check come from deploy/Containerfile. Each service runs as
# process 1 in its own namespaces. The image is not built, and no port is published.
#
# Needs root, docker-compose (or docker compose), jq, ip, ps and curl. Exit code 0: all checks passed.
set -euo pipefail

ok() { echo "  ok  $* (after $SECONDS s)"; }
die() { tail -n 20 /run/*.log >&2 2>/dev/null || true; echo "compose.sh: $*" >&2 && exit 1; }

# setting SERVICE FILTER: prints a part of the service's definition.
setting() { jq -r ".services[\"$1\"] | $2" <<<"$CONFIG"; }
# image INSTRUCTION: prints the arguments of an instruction in the Containerfile.
image() { sed -n "s/^$1 //p" <<<"$CONTAINERFILE"; }

# inside SERVICE COMMAND…: replaces this shell with the command, in the service's namespaces.
inside() {
    local user variables
    user=$(image USER)
    read -ra variables <<<"$(image ENV) $(setting "$1" '.environment // {} | to_entries | map("\(.key)=\(.value)") | join(" ")')"
    # shellcheck disable=SC2016 # The inner shell expands them.
    exec ip netns exec "$1" unshare --mount --uts --pid --fork --mount-proc --kill-child bash -ec '
        hostname "$1"
        while read -r volume target; do mount --bind "/run/volumes/$volume" "$target"; done <<<"$2"
        exec "${@:3}"' bash "$(setting "$1" '.hostname // "container"')" "$(setting "$1" '.volumes[] | "\(.source) \(.target)"')" \
        setpriv --reuid "${user%:*}" --regid "${user#*:}" --clear-groups \
        env -i PATH=/run/bin:/usr/bin:/bin HOME=/run/home "${variables[@]}" "${@:2}"
}
run() { (inside "$@"); }

start() {
    local command
    mapfile -d '' command < <(jq -j --argjson image "$(image ENTRYPOINT)" \
        ".services[\"$1\"] | ((.entrypoint // \$image) + .command)[] + \"\\u0000\"" <<<"$CONFIG")
    # As with Docker, a name does not resolve before its service has started.
    grep -q " $1\$" /run/hosts || echo "${ADDRESSES[$1]} $1" >>/run/hosts
    inside "$1" "${command[@]}" >>"/run/$1.log" 2>&1 &
    PIDS[$1]=$!
}

stop() {
    # The only child of unshare is process 1.
    kill "$(ps -o pid= --ppid "${PIDS[$1]}" | tr -d " ")"
    wait "${PIDS[$1]}" || die "$1 failed when it was stopped"
}

# soon WHAT COMMAND…: waits until the command succeeds.
soon() {
    local deadline=$((SECONDS + 90))
    until "${@:2}" >/run/last.log 2>&1; do
        ((SECONDS < deadline)) || die "not within 90 s: $1"
        sleep 0.3
    done
}

settled() { run "$1" quorate cluster status | tee /dev/stderr | grep -cE '^(voters +node. node. node.$|state +settled)' | grep -qx 2; }
new_volume() { rm -rf "/run/volumes/$1" && install -d -o "$(image USER | cut -d : -f 1)" -m 700 "/run/volumes/$1"; }
client() {
    run "$1" quorate client --servers https://127.0.0.1:8001 --ca /var/lib/quorate/ca.pem --token-file /run/app.token \
        --timeout 60s "${@:2}"
}

healthy() { run "$1" sh -c "$(image HEALTHCHECK | sed 's/.* CMD //')" >/dev/null; }

# complete_once SERVICE: runs a service that ends by itself.
complete_once() {
    start "$1"
    wait "${PIDS[$1]}" || die "the service $1 failed"
}

# front_sells NUMBER: starts the front end, and checks that an order through it gets this number.
front_sells() {
    complete_once front-init
    start front
    soon "a healthy front end" healthy front
    soon "the front end reaches the cluster" run node2 curl -fsS http://front:8300/leader
    [[ $(run node2 curl -sS -d '{"stock":"FishCo","side":"sell","quantity":1}' http://front:8300/orders) == "{\"number\":$1,"* ]] ||
        die "the order through the front end failed"
    stop front
}

up() {
    local node
    complete_once init
    for node in "$@"; do start "$node"; done
}

# Gives the services what the engine would: a network, and empty volumes.
prepare() {
    local service volume target number=1
    exec 3<"$1"
    mount -t tmpfs run /run
    mount -t tmpfs lib /var/lib
    install -D /dev/fd/3 /run/bin/quorate
    install -d -m 777 /run/home
    ip link add bridge up type bridge
    echo '127.0.0.1 localhost' >/run/hosts
    for service in $(jq -r '.services | keys[]' <<<"$CONFIG"); do
        ip netns add "$service"
        ip link add "$service" master bridge up type veth peer eth0 netns "$service"
        ip -n "$service" address add "10.0.0.$((++number))/24" dev eth0
        ip -n "$service" link set eth0 up
        ip -n "$service" link set lo up
        ADDRESSES[$service]=10.0.0.$number
    done
    mount --bind /run/hosts /etc/hosts
    for volume in $(jq -r '.volumes | keys[]' <<<"$CONFIG"); do new_volume "$volume"; done
    for target in $(jq -r '.services[].volumes[].target' <<<"$CONFIG"); do
        grep -qE "install -d -o quorate .* $target( |$)" <<<"$CONTAINERFILE" || die "the image's user does not own $target"
        mkdir -p "$target"
    done
}

check() {
    local node nodes=(node1 node2 node3)
    local -A PIDS ADDRESSES
    prepare "$1"

    up "${nodes[@]}"
    # As Compose does, this does not wait for the nodes.
    complete_once front-init
    for node in "${nodes[@]}"; do
        soon "three voters, as $node sees it" settled "$node"
        healthy "$node" || die "the health check of $node failed"
    done
    run node1 quorate token create app --allow '*=write' >/run/app.token
    [[ $(client node2 add 5) == 5 ]] || die "the add failed"
    ok "up: three healthy voters"

    front_sells 0
    new_volume front
    front_sells 1
    ok "the front end takes orders, also after it lost its volume"

    for node in "${nodes[@]}"; do stop "$node"; done
    up "${nodes[@]}"
    soon "three voters after the restart" settled node1
    [[ $(client node3 get) == 5 ]] || die "the counter is lost"
    ok "down and up: the counter is still 5"

    stop node1
    new_volume node1
    up
    [[ -z $(ls /run/volumes/node1) ]] || die "init created a second cluster"
    # The command of docs/book/src/operations/containers.md.
    soon "a new join token" run node2 sh -c 'quorate token create --server > /var/lib/quorate-join/token'
    up node1
    soon "three voters after node1 lost its volume" settled node1
    [[ $(client node1 get) == 5 ]] || die "node1 is not in the old cluster"
    ok "node1 lost its volume, and joined the same cluster with a new token"
}

[[ $# == 1 && $1 != -* ]] || { echo "usage: scripts/scenarios/compose.sh BINARY" >&2 && exit 2; }
((EUID == 0)) || { echo "compose.sh: the namespaces need root" >&2 && exit 1; }
deploy=$(dirname "${BASH_SOURCE[0]}")/../../deploy
if command -v docker-compose >/dev/null; then compose=(docker-compose); else compose=(docker compose); fi
compose+=(-f "$deploy/compose.yaml")
[[ $("${compose[@]}" config --services) != *front* ]] || die "the front end starts without its profile"
CONFIG=$("${compose[@]}" --profile front config --format json)
# With its continued lines joined.
CONTAINERFILE=$(sed -z 's/\\\n//g' "$deploy/Containerfile")
export CONFIG CONTAINERFILE
unshare --mount --net --pid --fork --mount-proc --kill-child bash -euo pipefail -c "$(declare -f); check \"\$1\"" bash "$1"
