#!/usr/bin/env bash
# Follows the start of the guide "Writing a service" outside the checkout: from `cargo new` to a secured cluster
# that repairs itself and is backed up. It tests the last commit, without uncommitted changes.
#
# Usage: scripts/scenarios/hello.sh [git|crates|both]
#
#   git     `quorate` is a dependency with a git URL
#   crates  it comes from the files that `cargo package` writes
#
# The default is `both`. It prints the time of each build. The first one starts from an empty target directory.
# Needs python3 with venv, and the default ports on 127.0.0.1 to 127.0.0.3. Exit codes: 0 passed, 1 failed, 2 usage.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/../lib/process.sh"
source "$ROOT/scripts/lib/packages.sh"

[[ $* =~ ^(|git|crates|both)$ ]] || usage "the argument must be git, crates or both"
way=${1:-both}
dir=$(mktemp -d)
nodes=()
unset "${!QUORATE_@}" PYTHONPATH
export CARGO_TARGET_DIR=$dir/target XDG_CONFIG_HOME=$dir/config XDG_STATE_HOME=$dir/state PATH=$dir/target/debug:$PATH

stop_nodes() {
    ((${#nodes[@]} == 0)) || kill "${nodes[@]}" 2>/dev/null || true
    wait
    nodes=()
}
trap 'stop_nodes; "$dir/target/debug/hello" dev down &>/dev/null || true; rm -rf "$dir"' EXIT

ok() { say "  ok  $*"; }

# expect TEXT COMMAND…: the command succeeds, and prints a line with this text.
expect() {
    local output
    output=$("${@:2}" 2>&1) || die "${*:2} has failed: $output"
    grep -qF -- "$1" <<<"$output" || die "${*:2} has not printed '$1': $output"
}

# soon TEXT COMMAND…: the same, within two minutes.
soon() {
    local end=$((SECONDS + 120))
    until (expect "$@") 2>/dev/null; do
        ((SECONDS < end)) || expect "$@"
        sleep 1
    done
}

# block LANGUAGE: prints the guide's first block in this language.
block() {
    awk -v start="^\`\`\`$1" '$0 ~ start { on = 1; next } on && /^```/ { exit } on' "$dir/clone/docs/book/src/guides/writing-a-service.md"
}

# build_hello DEPENDENCY…: creates and builds the guide's program in the current directory.
build_hello() {
    cargo init --quiet --vcs none --name hello
    cargo add --quiet "$@"
    cargo add --quiet serde --features derive
    block rust >src/main.rs
    cargo fetch --quiet
    local begin=$SECONDS
    cargo build --quiet
    ok "$(wc -l <src/main.rs) lines are built in $((SECONDS - begin)) s"
}

start_node() {
    hello node --secret-file cluster.secret --peers 127.0.0.1,127.0.0.2,127.0.0.3 --host "127.0.0.$1" --name "db$1" \
        --data "db$1" &>>"db$1.log" &
    nodes[$1]=$!
}

follow_guide() {
    hello dev up >/dev/null
    expect 'value: 1' hello call hello greet name=ada
    hello dev kill S1 >/dev/null
    expect 'value: 2' hello call hello greet name=ada
    expect 3 "$dir/venv/bin/python" -c "$(block python)"
    hello dev down --clean >/dev/null
    ok "a local cluster answers the command line and Python, also after a kill"

    (umask 077 && hello node secret >cluster.secret)
    for node in 1 2 3; do start_node "$node"; done
    soon '' hello login --secret-file cluster.secret --servers https://127.0.0.1:8001
    soon settled hello cluster status
    expect '' hello backup schedule --every 1h --to "$PWD/backups" --continuous
    expect 'value: 1' hello call hello greet name=ada
    kill "${nodes[3]}" && wait "${nodes[3]}"
    rm -r db3
    start_node 3
    soon 'value: 1' hello query hello visits name=ada --servers https://127.0.0.3:8001 --no-discover --read stale
    soon settled hello cluster status
    soon verified hello backup verify backups
    stop_nodes
    rm -r "$XDG_CONFIG_HOME"
    ok "three secured nodes refill a wiped disk, and their backup is verified"
}

git -c init.defaultBranch=installed clone --quiet --no-checkout "$ROOT" "$dir/clone"
git -C "$dir/clone" checkout --quiet -B installed "$(git -C "$ROOT" rev-parse HEAD)"
python3 -m venv "$dir/venv"
"$dir/venv/bin/pip" install --quiet --disable-pip-version-check "$dir/clone/sdk/python"

if [[ $way != crates ]]; then
    say "From a git URL"
    mkdir "$dir/git" && cd "$dir/git"
    build_hello quorate --git "file://$dir/clone"
    follow_guide
fi

if [[ $way != git ]]; then
    say "From the packaged crates"
    mkdir -p "$dir"/{unpacked,crates/.cargo} && cd "$dir/unpacked"
    package_crates "$dir/clone" --quiet --no-verify --target-dir "$dir/packaged"
    for crate in "$dir"/packaged/package/*.crate; do tar -xf "$crate"; done
    for crate in quorate-[a-z]*/; do say "patch.crates-io.${crate%%-[0-9]*}.path = '$PWD/$crate'"; done >../crates/.cargo/config.toml
    cd ../crates
    build_hello quorate --path "$dir"/unpacked/quorate-[0-9]*/
    follow_guide
fi
