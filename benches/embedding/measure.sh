#!/bin/bash
# Prints each application's lines of code, its dependencies, and the CPU time of a clean debug build.
set -euo pipefail
cd "$(dirname "$0")"
export CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=0 CARGO_TARGET_DIR=target
TIMEFORMAT='%0U s user, %0S s system'
cargo fetch --quiet
for name in ${*:-foca chitchat thane-node thane-node-encryption thane cache}; do
    binary=${name%-encryption}
    source=src/bin/$binary.rs
    [ "$name" = cache ] && source=../../crates/thane-order/examples/cache.rs
    lines=$(sed '/^#\[cfg(test)\]/,$d' "$source" | grep -cvE '^\s*(//|#!|$)')
    crates=$(cargo tree --features="$name" --edges=normal,build --prefix=none | tail -n +2 | cut -d ' ' -f 1,2 | sort -u | wc -l)
    echo "$name: $lines lines, $crates crates"
    cargo clean --quiet
    time cargo build --quiet --features="$name" --bin="$binary"
done
