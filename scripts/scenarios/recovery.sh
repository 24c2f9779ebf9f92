#!/usr/bin/env bash
# Loses two of three servers under load, and recovers the cluster with the commands that `quorate
# recover` prints. Then it switches the old servers on again. It does all this without and with TLS.
#
# Exit codes: 0 passed, 1 failed.
set -euo pipefail

# shellcheck source=scripts/lib/by_hand.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib/by_hand.sh"

# printed WORDS FILE: prints the command in the file that begins with `quorate WORDS`.
printed() { sed -n "s/^  \(quorate $1 .*\)/\1/p" "$2"; }
checksums() { find d3 -type f -exec sha256sum {} + | sort; }

for security in '' --tls; do
    step "1. Lose S1 and S2 under load $security"
    new_cluster 3 ${security:+"$security"}
    prints 'No recovery is needed' quorate recover plan
    launch load.pid load.log quorate client loop --every 20ms --text count_ --name load
    soon prints count_5 cat load.log
    soon prints count_ request 3 'v1/register/get?name=load'
    kill_now S1.pid && kill_now S2.pid && kill_now load.pid
    seen=$(request 3 'v1/register/get?name=load&read=stale' | json_field text)
    mkdir lost && mv d1 d2 lost
    prints 'Recover S3' quorate recover plan
    refused 'is in use' quorate recover plan d3
    kill_now S3.pid

    step "2. Plan and practise"
    before=$(checksums)
    quorate recover plan d1 d2 d3 | tee plan.txt
    promise=$(quorate recover plan d3 --json | grep -o '"revision":[0-9]*,"state_hash":"[0-9a-f]*"' | sed -n 1p)
    prints 'The drill passed' quorate recover apply --data d3 --drill
    refused '--accept-loss' quorate recover apply --data d3 --destroyed S1,S2
    refused 'a majority of the voters remains' quorate recover apply --data d3 --destroyed S1 --accept-loss
    mv lost/* . && rmdir lost
    serve 1
    soon request 1 healthz --fail
    refused 'still answers' bash -c "$(printed 'recover apply' plan.txt)"
    kill_now S1.pid
    [[ $(checksums) == "$before" ]] || die "d3 has changed before the recovery"

    step "3. Follow the printed commands"
    bash -c "$(printed 'recover apply' plan.txt)" | tee steps.txt
    launch S3.pid S3.log bash -c "exec $(printed server steps.txt)"
    # The old token stays valid.
    [[ -z $security ]] || cp d3/ca.pem .
    until_ready 3
    env -u QUORATE_CA -u QUORATE_TOKEN_FILE -u QUORATE_SERVERS \
        bash -ec "$(printed login steps.txt && printed 'recover verify' steps.txt)"
    prints "$promise" request 3 v1/status
    kept=$(quorate client register get --name load)
    ((${kept#count_} >= ${seen#count_})) || die "S3 had $seen, but the recovered cluster has $kept"
    ok "the cluster continues from the state that the plan promised"

    step "4. Switch the old servers on again"
    serve 1 && serve 2
    for n in 1 2; do
        soon is_gone "S$n.pid"
        prints 'has replaced its cluster' cat "S$n.log"
        refused 'start this server with --join' as_server "$n" timeout 60 quorate server --rejoin
    done
    refused 'is out of date' quorate recover apply --data d1 --destroyed S2 --accept-loss
    prints '[fenced]' quorate doctor --offline d1
    cp -a d1 copy && prints '[mixed_identities]' quorate doctor --offline d1 copy
    rm -r copy

    step "5. Let them join with empty directories"
    for n in 1 2; do
        join "$n"
        promote "$n"
    done
    soon same_state 1 2 3
    kill_now S3.pid
    quorate client add 1 >/dev/null
    ok "the new cluster survives the loss of the survivor"
done
