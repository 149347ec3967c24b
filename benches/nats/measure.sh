#!/usr/bin/env bash
# Compares the Go client with NATS, from publisher to subscriber. Takes about a minute.
#
#   apt-get install golang-go nats-server golang-github-nats-io-go-nats-dev
#   benches/nats/measure.sh [-time=3s] target/release/thane
#
# The servers keep their data under TMPDIR, so point it at a real disk.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT

# Debian ships nats.go as a GOPATH tree, in the version that matches its server.
mkdir "$scratch/src"
ln -s "$here/../../clients/go" "$scratch/src/thane"
GO111MODULE=off GOPATH="$scratch:${GOCODE:-/usr/share/gocode}" go build -o "$scratch/measure" "$here/main.go"
PATH="$PATH:/usr/sbin" TMPDIR="$scratch" "$scratch/measure" "$@"
