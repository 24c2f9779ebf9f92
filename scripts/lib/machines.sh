# shellcheck shell=bash
# Functions for scenarios on simulated machines. Machine N is the network namespace `machineN`, with
# the address 10.0.0.N. The link `cableN` connects it to the bridge `hub`, and to no other network.

# shellcheck source=scripts/lib/scenario.sh
source "$(dirname "${BASH_SOURCE[0]}")/scenario.sh"

# Runs the script again as process 1 of new namespaces, and returns only there: in a new directory,
# with `quorate` in the PATH. When that process ends, the kernel removes the network and all
# processes.
enter_namespaces() {
    if [[ -z ${SCENARIO_DIR:-} ]]; then
        ((EUID == 0)) || die "network namespaces need root: run this script with sudo"
        build_quorate
        mkdir -p "$TARGET"
        DIR=$(mktemp -d "$TARGET/cluster-$(basename "$0" .sh).XXXXXX")
        trap 'rm -rf "$DIR"' EXIT
        ln -s "$(realpath "$BIN")" "$DIR/quorate"
        SCENARIO_DIR=$DIR unshare --net --pid --mount-proc --kill-child "$BASH" "$0" && exit
        tail -n 25 "$DIR"/*.log >&2
        exit 1
    fi
    cd "$SCENARIO_DIR" || exit
    export PATH=$PWD:$PATH XDG_CONFIG_HOME=$PWD/config
}

# Creates the bridge. The script itself has the address 10.0.0.254.
create_network() {
    # `ip netns` keeps its names in /run.
    mount -t tmpfs tmpfs /run
    # Without an address of its own, the bridge would change it when a machine leaves.
    ip link add hub address 02:00:00:00:00:01 type bridge
    ip address add 10.0.0.254/24 dev hub
    ip link set hub up
}

# connect_machine N: creates a machine, and connects it to the bridge.
connect_machine() {
    local link
    ip netns add "machine$1"
    ip link add "cable$1" type veth peer name eth0 netns "machine$1"
    ip link set "cable$1" master hub up
    ip -n "machine$1" address add "10.0.0.$1/24" dev eth0
    for link in lo eth0; do ip -n "machine$1" link set "$link" up; done
}

# is_off N: succeeds if a machine has no processes.
is_off() { [[ -z $(ip netns pids "machine$1") ]]; }
