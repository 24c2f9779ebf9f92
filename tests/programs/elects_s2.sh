#!/bin/sh
# Behaves like the quorate in PROGRAM, but makes S2 the primary as soon as it votes. On a busy machine,
# an election can do the same. For tests/it/dev.rs.
[ "$*" = 'cluster promote S2' ] || exec "$PROGRAM" "$@"
"$PROGRAM" "$@" || exit
until "$PROGRAM" cluster transfer S2; do :; done
: >"$HOME/elected"
