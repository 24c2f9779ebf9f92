# shellcheck shell=bash
# The releases against which semver.sh and scenarios/upgrade.sh check a build.

# The commit of 0.2.0 for which docs/book/src/operations/compatibility.md makes its promises.
first_release() { echo e4a611218b52f214cd4b4b6de8c20369588afa9f; }

# newest_release ROOT: prints the first full commit hash in RELEASES.md.
newest_release() { grep -m 1 -oE '[0-9a-f]{40}' "$1/RELEASES.md"; }
