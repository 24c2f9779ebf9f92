# shellcheck shell=bash
# Builds and checks a binary for old systems. Sourced by pgo.sh, arm.sh, image.sh and release.sh.

# That of RHEL 7, and of Python's platform manylinux2014.
readonly OLDEST_GLIBC=2.17

readonly ARM_TARGET=aarch64-unknown-linux-gnu

can_build_for_arm() {
    command -v aarch64-linux-gnu-gcc >/dev/null && [[ -d $(rustc --print target-libdir --target "$ARM_TARGET") ]]
}

# machine_of BINARY: prints its processor as `uname -m` names it.
machine_of() {
    if [[ $(LC_ALL=C readelf --file-header "$1") == *AArch64* ]]; then echo aarch64; else uname -m; fi
}

# use_old_glibc DIR [MACHINE]: makes later builds for that processor compile and link against that C library.
# Installs its headers and libraries from conda-forge to DIR, an absolute path, unless they are there.
use_old_glibc() {
    local machine=${2:-$(uname -m)} sysroot host platform=64 compiler=(cc)
    host=$machine-unknown-linux-gnu
    [[ $machine == x86_64 ]] || platform=$machine
    sysroot=$1/$machine-conda-linux-gnu/sysroot
    if [[ ! -d $sysroot ]]; then
        command -v micromamba >/dev/null || { echo "micromamba is missing; it installs glibc $OLDEST_GLIBC" >&2 && return 1; }
        micromamba create --yes --quiet --prefix "$1" --channel conda-forge "sysroot_linux-$platform=$OLDEST_GLIBC" libgcc >/dev/null
    fi
    [[ $machine == "$(uname -m)" ]] || compiler=("$machine-linux-gnu-gcc" -isystem "$sysroot/usr/include")
    # Debian's compiler looks in its own directories before the sysroot. Its libgcc_s needs a new C
    # library, but the program loads that of the system on which it runs.
    printf '#!/usr/bin/env bash\nexec %s "$@"\n' "$(printf '%q ' "${compiler[@]}" "--sysroot=$sysroot" "-B$sysroot/usr/lib64" \
        "-L$sysroot/usr/lib64" "-L$sysroot/lib64" -Wl,--allow-shlib-undefined)" >"$1/cc"
    chmod +x "$1/cc"
    host=${host//-/_}
    export "CC_$host=$1/cc" "CARGO_TARGET_${host^^}_LINKER=$1/cc"
}

# with_old_glibc DIR COMMAND…: runs a program with the libraries that use_old_glibc has installed.
with_old_glibc() {
    local libraries=("$1"/*-conda-linux-gnu/sysroot/lib64)
    "${libraries[0]}/ld-$OLDEST_GLIBC.so" --library-path "${libraries[0]}:$1/lib" "${@:2}"
}

# needed_glibc BINARY: prints the oldest version with which it runs, but none before OLDEST_GLIBC.
needed_glibc() {
    { echo "$OLDEST_GLIBC" && objdump -p "$1" | sed -n 's/.* GLIBC_\([0-9.]*\)$/\1/p'; } | sort -V | tail -n 1
}
