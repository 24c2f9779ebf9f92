# shellcheck shell=bash
# Queues checks that need more than Rust, and skips those whose needs this machine does not meet.

# shellcheck source=scripts/lib/rust_tests.sh
source scripts/lib/rust_tests.sh
# shellcheck source=scripts/lib/tools.sh
source scripts/lib/tools.sh

# Some containers forbid even root to mount a file as a disk.
can_mount() {
    mkdir -p "$scratch/disk" && truncate -s 8M "$scratch/image" && mkfs.ext4 -qF "$scratch/image" &&
        mount -o loop "$scratch/image" "$scratch/disk" && umount "$scratch/disk"
}

# has NEED…: succeeds if this machine meets each need. Most needs are the name of a program.
has() {
    local need
    for need; do
        case $need in
            root) ((EUID == 0)) && can_mount && unshare --net --mount --pid --fork true ;;
            pip-packages) [[ -d $TOOLS/modules ]] ;;
            npm-packages) has npm && ls -d {"$TOOLS",sdk/typescript,server/dashboard}/node_modules ;;
            predis) php -r 'require "Predis/autoload.php";' ;;
            7000-open-files) (ulimit -Sn 7000) ;;
            docker-compose-2) [[ $(docker-compose config --help) == *--format* ]] ;;
            systemd-250) systemd-analyze --version | awk 'NR == 1 { old = $2 + 0 < 250 } END { exit old }' ;;
            overlayfs) grep -qw overlay /proc/filesystems ;;
            advisory-db) ls -d "${CARGO_HOME:-$HOME/.cargo}"/advisory-dbs/*/crates ;;
            git-history) git cat-file -e bee31b4b ;;
            *) command -v "$need" ;;
        esac >/dev/null 2>&1 || { missing=$need && return 1; }
    done
}

# check LANE 'NEED…' COMMAND…
check() {
    local needs
    read -ra needs <<<"$2"
    if has "${needs[@]}"; then queue "$1" "${*:3}" "${@:3}"; else skip 1 "${*:3} (needs $missing)"; fi
}

# ignored LANE 'NEED…' PATTERN…
ignored() {
    local needs wrapper=()
    read -ra needs <<<"$2"
    # Otherwise a test that creates a namespace copies the others' mounts, and keeps their disks alive.
    [[ $2 != root* ]] || wrapper=(unshare --mount)
    take ignored "${@:3}"
    if has "${needs[@]}"; then queue_taken "$1" "${wrapper[@]}"; else skip "${#taken[@]}" "${*:3} (needs $missing)"; fi
}

# with_server COMMAND…: runs it with the program in target/PROGRAM_DIR, or else with that of the tests.
with_server() { QUORATE_BIN=$(realpath "${CARGO_TARGET_DIR:-target}/${PROGRAM_DIR:-debug}/quorate") "$@"; }

# test_example NAME: runs the tests of a Python program in examples/.
test_example() {
    PYTHONPATH=$PWD/sdk/python/src:$PYTHONPATH with_server python3 -B -m pytest --quiet -p no:cacheprovider "examples/$1"
}

# short_form SCRIPT [ARGUMENT…]: runs a scenario or a soak with the programs of the test build.
short_form() {
    QUORATE_TEST_PROGRAMS=${CARGO_TARGET_DIR:-target}/debug/examples QUORATE_TEST_QUICK=1 QUORATE_ROUNDS=3 \
        with_server env --default-signal "scripts/$1.sh" "${@:2}"
}

# scenario LANE 'NEED…' NAME [ARGUMENT…]
scenario() { LIMIT=600 check "$1" "$2" short_form "scenarios/$3" "${@:4}"; }
