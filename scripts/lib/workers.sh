# shellcheck shell=bash
# Workers that add to a counter, and the check that nothing was lost or done twice. Sourced by
# scripts/soak/.

# shellcheck source=scripts/lib/stage.sh
source "$(dirname "${BASH_SOURCE[0]}")/stage.sh"

# shellcheck disable=SC2034 # the scripts that source this one use it
WORKERS=4

# work NUMBER: adds 1 repeatedly while $DIR/work exists, and writes a line for each outcome.
work() {
    local value status
    while [[ -e $DIR/work ]]; do
        status=0
        value=$(ask add 1 2>>"$DIR/errors-$1") || status=$?
        case $status in
            0) say "$value" >>"$DIR/acked-$1" ;;
            3) say "$status" >>"$DIR/unknown-$1" && sleep 0.1 ;;
            *) say "$status" >>"$DIR/refused-$1" && sleep 0.1 ;;
        esac
    done
}

# count KIND: prints how many adds of all workers had this outcome: acked, unknown or refused.
count() { { cat "$DIR/$1"-* 2>/dev/null || true; } | wc -l; }

# check_counter BASE: checks that every acknowledged add is in the counter exactly once. BASE is the
# counter's value before the workers started.
check_counter() {
    local base=$1 acked unknown refused distinct value
    acked=$(count acked) unknown=$(count unknown) refused=$(count refused)
    value=$(ask get) || die "'quorate client get' failed"
    distinct=$(sort -un "$DIR"/acked-* | wc -l)
    say "  adds acknowledged: $acked   outcome unknown: $unknown   refused: $refused"
    ((value >= base + acked)) || die "the counter is $value: $((base + acked - value)) acknowledged adds are lost"
    ((value <= base + acked + unknown)) || die "the counter is $value: $((value - base - acked - unknown)) adds were applied twice"
    ((distinct == acked)) || die "$acked acknowledged adds returned only $distinct different values"
    if ((unknown)); then
        ok "the counter is $value: from $base + $acked to $base + $acked + $unknown, as $unknown outcomes are unknown"
    else
        ok "the counter is $value = $base + $acked: each acknowledged add is in it exactly once"
    fi
    ok "each acknowledged add returned a different value"
}
