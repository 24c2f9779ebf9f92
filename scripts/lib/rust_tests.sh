# shellcheck shell=bash
# Builds Rust tests, and queues each as a check with a process of its own. A test's name is its target
# and its path, as in it::cli::counters or quorate_client::tests::locks::….

source scripts/lib/checks.sh
source scripts/lib/features.sh

declare -A programs=() folders=()

# Cargo does not know that the tests of tests/it need the program.
build_program() { cargo build "${SHARED_BUILD[@]}" --locked --bin quorate; }

# build_tests CARGO_ARGUMENT…: builds, and makes the lists `ordinary` and `ignored`.
build_tests() {
    local folder target program
    cargo "$@" "${SHARED_BUILD[@]}" --locked --message-format json-render-diagnostics >"$scratch/built"
    sed -nE 's|.*"manifest_path":"([^"]*)/Cargo.toml".*"name":"([^"]*)".*"profile":\{[^}]*"test":true.*"executable":"([^"]*)".*|\2\t\1\t\3|p' \
        "$scratch/built" | sort >"$scratch/targets"
    while IFS=$'\t' read -r target folder program; do
        # --lib also builds the libraries that have no tests.
        [[ $("$program" --list) == *': test'* ]] || continue
        [[ -z ${programs[$target]:-} ]] || fail "two test targets have the name $target"
        programs[$target]=$program folders[$target]=$folder
        "$program" --list | sed -n "s/\(.*\): test$/$target::\1/p" >>"$scratch/all"
        "$program" --list --ignored | sed -n "s/\(.*\): test$/$target::\1/p" >>"$scratch/ignored"
    done <"$scratch/targets"
    grep -vxFf "$scratch/ignored" "$scratch/all" >"$scratch/ordinary"
    # Otherwise the first servers would wait for the disk to store the build.
    sync --file-system "${CARGO_TARGET_DIR:-target}"
}

# take LIST PATTERN…: moves the tests whose names begin with a pattern from the list to `taken`.
take() {
    local pattern found list=$scratch/$1
    taken=()
    for pattern in "${@:2}"; do
        mapfile -t found < <(grep -E "^$pattern" "$list")
        ((${#found[@]})) || fail "'$pattern' matches nothing in the list of $1 tests"
        taken+=("${found[@]}")
        sed -Ei "/^$pattern/d" "$list"
    done
}

# queue_taken LANE [VARIABLE=VALUE | WRAPPER…]
# Tests send signals that nohup or `&` would make them ignore.
queue_taken() {
    local name target
    for name in "${taken[@]}"; do
        target=${name%%::*}
        LIMIT=600 queue "$1" "$name${2:+ (${*:2})}" env --default-signal -C "${folders[$target]}" "${@:2}" \
            "${programs[$target]}" --exact "${name#*::}" --include-ignored --nocapture
    done
}

# tests LANE PATTERN…
tests() {
    take ordinary "${@:2}"
    queue_taken "$1"
}

# omit LANE PATTERN…: as `tests`, but the tests do not run.
omit() { take ordinary "${@:2}"; }

# repeat_with VARIABLE=VALUE LANE PATTERN…
repeat_with() {
    take all "${@:3}"
    queue_taken "$2" "$1"
}
