# shellcheck shell=bash
# The client libraries of the peers, for the benchmarks. Sourced in the root of the checkout, after tools.sh.

# install_peers BENCH DIR: builds our clients, and installs the packages that benches/BENCH lists in DIR.
install_peers() {
    local peers=$2
    install_clients
    install_into "$peers" install_peer_packages "benches/$1/"{requirements.txt,package.json}
}

install_peer_packages() {
    python3 -m pip install --quiet --target "$peers/python" --requirement "$1" &&
        install -D -m 644 -t "$peers" "$2" &&
        npm install --ignore-scripts --no-audit --prefix "$peers"
}
