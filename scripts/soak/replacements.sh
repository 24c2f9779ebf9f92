#!/usr/bin/env bash
# Tests that the manager replaces failed servers without losing data: replacements.sh [TIMES]
#
# Starts four servers, three of which vote. 100 times [default], it kills a voter, waits until the
# spare server has replaced it, and starts the killed one again. Every third killed server also
# loses its data. Meanwhile, clients add to a counter. Records the run in
# target/soak/replacements.md.
#
# Exit codes: 0 nothing was lost, 1 otherwise.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/../.."
# shellcheck source=scripts/lib/workers.sh
source scripts/lib/workers.sh

TOTAL=${1:-100}
RECORD=$TARGET/soak/replacements.md

replaced() { grep -c 'membership changed what="replace' "$DIR/RM/log" || true; }
replaced_beyond() { (($(replaced) > $1)); }
voters() { cluster_field voters | tr -d '"' | tr ',' ' '; }
node_ids() { grep -ho 'joined.* name=S[0-9]* node_id=[0-9]*' "$DIR"/LFD*/log | sed 's/.*=//' | sort -n; }

step "1. Start four servers, three of which vote"
start_show_cluster '' 4
"$BIN" cluster set target-size 3 --servers "$SERVERS" >/dev/null
three_vote() { [[ $(voters | wc -w) == 3 ]] && repaired; }
wait_until 60 three_vote || die "there are not three voters, but: $(voters)"

step "2. Start $WORKERS workers, and replace servers $TOTAL times"
touch "$DIR/work"
for ((number = 1; number <= WORKERS; number++)); do
    work "$number" &
    BACKGROUND+=($!)
done
while (($(replaced) < TOTAL)); do
    before=$(replaced)
    read -ra list <<<"$(voters)"
    victim=${list[RANDOM % ${#list[@]}]}
    [[ $victim == S* ]] || continue
    kill_and_hold "$victim"
    # Every third server also loses its data.
    ((before % 3)) || rm -rf "${DIR:?}/$victim/data"
    wait_until 60 replaced_beyond "$before" || die "$victim was not replaced within 60 s: $("$BIN" rm explain)"
    request_lfd "$victim" launch || die "$(lfd_of "$victim") does not answer"
    wait_until 60 is_ready "$victim" || die "$victim is not ready after 60 s"
    wait_until 60 three_vote || die "not settled within 60 s: $("$BIN" rm explain)"
    ((before % 10 != 9)) || ok "$((before + 1)) replacements, $(count acked) adds"
done

step "3. Check that nothing was lost or done twice"
rm "$DIR/work"
wait "${BACKGROUND[@]}"
BACKGROUND=()
check_counter 0
[[ -z $(node_ids | uniq -d) ]] || die "two servers got the same node id: $(node_ids | uniq -d)"
ok "$(node_ids | wc -l) different node ids were assigned; $(grep -c 'WARN.*not done' "$DIR/RM/log" || true) changes were refused, and decided again"
mkdir -p "$TARGET/soak"
if [[ ! -f $RECORD ]]; then
    say '# Automatic replacements: recorded runs' '' \
        'The manager replaces killed voters while clients add to a counter. A third of the killed servers also lose their data.' \
        'See scripts/soak/replacements.sh.' '' >"$RECORD"
fi
say "## $(date -u +%Y-%m-%d): $(replaced) replacements, nothing lost" "" \
    "- commit: \`$(git rev-parse --short=12 HEAD)\`" \
    "- command: \`scripts/soak/replacements.sh $TOTAL\`" \
    "- date: $(date -u +%Y-%m-%dT%H:%M:%SZ), $((($(now_ms) - BEGUN) / 1000)) s" \
    "- machine: $(nproc) x $(sed -n 's/^model name.*: //p' /proc/cpuinfo | head -n 1), Linux $(uname -r)" \
    "- adds: $(count acked) acknowledged, each of them in the counter once; $(count unknown) unknown, $(count refused) refused" \
    "- node ids assigned: $(node_ids | wc -l), all different" "" >>"$RECORD"
print_duration
