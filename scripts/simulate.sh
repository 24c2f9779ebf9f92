#!/usr/bin/env bash
# Searches for bugs in a simulated cluster. tests/sim/README.md explains the simulator.
#
# Usage: scripts/simulate.sh --seeds 1..1000 | --minutes 10 | --seed 7 [--trace]
#
# --help lists the other flags. Builds in target/sim (or CARGO_TARGET_DIR/sim); the first build takes
# about ten minutes on two cores. Needs cargo.
# Exit codes: 0 all seeds passed, 1 a seed failed, 2 usage.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

exec cargo run --profile sim --package quorate-sim -- "$@"
