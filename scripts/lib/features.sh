# shellcheck shell=bash
# Cargo's flags for the build that the demo and the tests share.
#
# With --workspace, each library gets the features that any crate needs, so no later command compiles
# it again. jemalloc is left out, because it is the slowest dependency to build.

# shellcheck disable=SC2034 # for the scripts that source this file
SHARED_BUILD=(--workspace --no-default-features --features quorate/scripts)
