#!/usr/bin/env bash
# Shows that the simulator finds bugs: sows each one of tests/sim/bugs/, and searches for it.
#
# Usage: scripts/soak/sown-bugs.sh [--minutes 10] [NAME...]
#        scripts/soak/sown-bugs.sh --check      only checks that all patches apply
#
# Needs Python. Patches a copy of the tree in target/soak/sown-bugs/, and keeps the output of each search there.
# A result counts only if its seed passes without the patch. Exit code 0: all bugs were found.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

root=$PWD
bugs=$root/tests/sim/bugs
work=$(realpath -m "${CARGO_TARGET_DIR:-target}")/soak/sown-bugs
usage() { echo "usage: $0 [--minutes N] [NAME...] | --check" >&2 && exit 2; }

# sow NAME [OPTION...]: applies a patch in the current directory.
sow() {
    patch --strip=1 --fuzz=0 --force --silent --no-backup-if-mismatch --input="$bugs/$1.patch" "${@:2}" ||
        { echo "tests/sim/bugs/$1.patch does not fit the code any more: update it" >&2 && exit 1; }
}

# copy_tree: updates the copy. Unchanged files keep their times, so cargo does not rebuild them.
copy_tree() (
    cd "$root"
    mkdir -p "$work/tree"
    git ls-files -z --cached --others --exclude-standard | while IFS= read -rd '' file; do
        if [[ -e $file ]] && ! cmp --silent "$file" "$work/tree/$file"; then
            cp --parents --no-dereference --remove-destination "$file" "$work/tree"
        fi
    done
    find "$work/tree" -type f -printf '%P\0' | while IFS= read -rd '' file; do
        [[ -e $file ]] || rm "$work/tree/$file"
    done
)

minutes=10
check=false
case ${1:-} in
--check) check=true && shift ;;
--minutes)
    [[ ${2:-} =~ ^[1-9][0-9]*$ ]] || usage
    minutes=$2 && shift 2
    ;;
-*) usage ;;
esac
(($#)) || { mapfile -t names < <(basename --suffix=.patch "$bugs"/*.patch) && set -- "${names[@]}"; }
patches=()
for name; do
    patches+=("$bugs/$name.patch")
    [[ -f $bugs/$name.patch ]] || { echo "there is no tests/sim/bugs/$name.patch" >&2 && exit 2; }
    sow "$name" --dry-run
done
if $check; then
    echo "$# patches apply"
    exit
fi

copy_tree
cd "$work/tree"
# Not the usual directory: cargo would take a patched crate for the user's own.
export CARGO_TARGET_DIR=$work/target

# build PROGRAM: builds the simulator of the copy, and stores it under that path.
build() {
    cargo build --quiet --profile sim --package quorate-sim 2>"$1.log" || { cat "$1.log" >&2 && exit 1; }
    cp "$CARGO_TARGET_DIR/sim/quorate-sim" "$1"
}
python3 scripts/soak/combine_bugs.py "${patches[@]}" >"$work/combined.names"
build "$work/combined"

missed=0
printf '%-36s %6s %8s  %s\n' bug seeds seconds 'broken rule'
for name; do
    log=$work/$name.log
    simulator=$work/combined
    if ! grep -qxF "$name" "$work/combined.names"; then
        simulator=$work/single
        copy_tree
        sow "$name"
        build "$simulator"
    fi
    SECONDS=0
    SOWN_BUG=$name "$simulator" --minutes "$minutes" --fail-fast >"$log" 2>&1 || true
    seconds=$SECONDS
    seeds=$(sed -n 's/^\([0-9]*\) seeds, .*/\1/p' "$log")
    read -r seed rule < <(sed -n 's/^seed \([0-9]*\) failed: /\1 /p' "$log") || true
    if [[ -z $seed ]]; then
        rule='NOT FOUND' missed=$((missed + 1))
    elif ! "$work/combined" --seed "$seed" >>"$log" 2>&1; then
        rule="NOT FOUND: seed $seed also fails without the patch" missed=$((missed + 1))
    fi
    printf '%-36s %6s %8s  %.100s\n' "$name" "$seeds" "$seconds" "$rule"
done
echo "$# bugs, $missed not found"
((missed == 0))
