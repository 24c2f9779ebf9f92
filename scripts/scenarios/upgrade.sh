#!/usr/bin/env bash
# Upgrades a cluster under load, server by server. While both programs run, it kills servers, sends
# snapshots both ways, promotes a learner, replaces the witness and downgrades a server. Then it
# finalizes the upgrade.
#
# Usage: scripts/scenarios/upgrade.sh [RELEASE]
#
# RELEASE is a commit or the path of a program. The script upgrades it to this build, or to QUORATE_BIN.
# If both have the same cluster version, it upgrades to a test build with higher versions
# (tests/programs/). Without RELEASE, it upgrades this build to the test build.
#
# Builds each commit once, in target/releases/. Exit codes: 0 passed, 1 failed.
set -euo pipefail

release=
if [[ $# == 1 && $1 != -* ]]; then
    release=$1
    [[ ! -f $release ]] || release=$(realpath "$release")
    shift
fi
# shellcheck source=scripts/lib/by_hand.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib/by_hand.sh"
# shellcheck source=scripts/lib/releases.sh
source "$ROOT/scripts/lib/releases.sh"

old=${release:-$BIN}
[[ -f $old ]] || old=$(release_program "$release")
cluster_version() { "$1" --version | sed -n 's/^cluster version //p'; }

# `next` is the cluster version after the upgrade, and `novelty` a command that needs it.
if (($(cluster_version "$old") < $(cluster_version "$BIN"))); then
    new=$BIN next=$(cluster_version "$BIN")
    novelty() { quorate cluster set remove-after 12h --servers "http://$HOST:8001"; }
else
    new=$(next_version)
    # The test build supports one version more than it prints.
    next=$(($(cluster_version "$new") + 1))
    novelty() { request 1 v1/novelty/touch --fail-with-body -d '{}'; }
fi
# Servers purge their logs at each checkpoint, so a new replica needs a snapshot.
export QUORATE_LOG_KEEP=0

# switch N PROGRAM [FLAG…]: restarts a server with another program, as a rollout does.
switch() {
    soon quorate cluster safe-to-stop "S$1"
    stop_all 30 "S$1.pid"
    PROGRAM=$2 serve "$1" "${@:3}"
    until_ready "$1"
    load_continues
}

# crash N PROGRAM: kills a server while it is the primary. Meanwhile, `finalize` must refuse.
crash() {
    soon quorate cluster transfer "S$1"
    kill_now "S$1.pid"
    load_continues
    soon cannot_finalize
    PROGRAM=$2 serve "$1"
    until_ready "$1"
}

led_by() { quorate cluster transfer "S$1" && "${@:2}"; }
# `refused` exits if it fails, so it runs in a subshell.
cannot_finalize() (refused 'cannot be finalized yet' quorate cluster upgrade finalize)
has_purged() { (($(request "$1" 'v1/log?limit=1' | json_field oldest) > 1)); }

# The condition keeps a repeated attempt from removing the new witness, too.
remove_old_witness() {
    local cluster
    cluster=$(request "$(leader)" v1/cluster --fail) || return
    (($(grep -o '"role":"witness"' <<<"$cluster" | wc -l) == 1)) ||
        quorate cluster remove S4 --if-membership "$(json_field log_id <<<"$cluster")"
}

# replace N PROGRAM SENDER [FLAG…]: gives a server an empty disk, and a snapshot from the server SENDER.
replace() {
    soon quorate cluster transfer "S$3"
    soon has_purged "$3"
    kill_now "S$1.pid"
    mv "S$1.log" "S$1-replaced.log"
    PROGRAM=$2 join "$1" "${@:4}"
    soon grep 'installing snapshot' "S$1.log"
}

step "1. Start $("$old" -V): three servers and the witness S4"
PROGRAM=$old new_cluster 3
PROGRAM=$old join 4 --role witness
quorate cluster set checkpoint-interval 1s
version=$(quorate cluster version)
PROGRAM=$old start_load

step "2. Upgrade S1 to $("$new" -V), and let both programs lead and crash"
switch 1 "$new"
crash 1 "$new"
crash 2 "$old"
soon cannot_finalize
soon led_by 1 prints 'upgrade finalize' novelty
ok "the new command waits for the end of the upgrade"
if [[ $new != "$BIN" ]]; then
    soon led_by 1 prints 'a reworded text' quorate client cas 7 8 --counter other --session remembers
    ok "the new wording is in use"
fi

step "3. Send snapshots both ways"
replace 3 "$old" 1
promote 3
ok "the old program has installed a snapshot of the new one, and votes"
replace 4 "$new" 2 --role witness
# A manager would remove the old replica.
soon remove_old_witness
ok "the new program has installed a snapshot of the old one, as the new witness"

step "4. Downgrade S1, and then upgrade all servers"
switch 1 "$old"
for n in 1 2 3; do switch "$n" "$new"; done
[[ $(quorate cluster version) == "$version" ]] || die "the cluster version has changed by itself"

step "5. Finalize"
soon quorate cluster upgrade finalize
soon prints "the cluster version is $next" quorate cluster upgrade status
soon novelty
load_continues
check_load
# Tests set QUORATE_BIN. They share the machine, so their times mean nothing.
[[ -n ${QUORATE_BIN:-} ]] || (($(longest_pause) < 3000)) || die "a pause was longer than two elections"
soon same_state 1 2 3 4
! grep 'state hash.* differ' ./*.log || die "the states have differed at a checkpoint"
ok "all servers had the same state at every checkpoint"
stop_all 30 S3.pid
# A program that does not know the disk format stops before it reads the cluster version.
disk_format() { "$1" --version | grep 'disk format'; }
if [[ $(disk_format "$old") == "$(disk_format "$new")" ]]; then reason='too old'; else reason='this build reads versions'; fi
refused "$reason" as_server 3 timeout 60 "$old" server
