#!/bin/bash
# Archives a data directory that a released binary has written. See README.md.
# Usage: make.sh PROGRAM NUMBER|refused ARCHIVE
set -euo pipefail
program=$(realpath "$1") release=$2 archive=$(realpath "$3")
scratch=$(mktemp -d)
trap 'kill -KILL $(jobs -p) 2>/dev/null || :; rm -r "$scratch"' EXIT
mkdir -p "$scratch/archive/config"
cd "$scratch/archive"
net=127.77.0
export SERF_RPC_ADDR=$net.1:7373 SERF_RPC_AUTH=
signed=-operator-key=init/operator.key

thane() { "$program" "$@"; }
http() { curl -sS --fail-with-body -H "X-Consul-Token: $SERF_RPC_AUTH" -X "$1" "$net.1:8500/v1/$2" -d "${3-}"; }
retry() {
    for _ in {1..300}; do
        "$@" &>/dev/null && return
        sleep 0.2
    done
    cat ../*.log
    "$@"
}
# Usage: start HOST FLAG...
start() {
    "$program" agent -bind="$net.$1" -rpc-addr="$net.$1:7373" "${@:2}" &>>"../$1.log" &
    retry thane members -rpc-addr="$net.$1:7373"
}
stop() {
    kill "-$1" "${@:2}"
    wait "${@:2}" 2>/dev/null || :
}
# Killing the agents leaves the last writes in the journals, which are mostly zeros.
pack() {
    stop KILL $(jobs -pr)
    find data -type f -size +8 -exec fallocate --dig-holes {} \;
    tar --create --sparse --sort=name --owner=0 --group=0 --numeric-owner -- * | gzip -9n >"$archive"
}

if [ "$release" = refused ]; then
    start 1 -node=a -voters=a,b -data-dir=data
    start 2 -node=b -voters=a,b -data-dir=../b -join=$net.1
    retry thane lock job -- true
    original=$(jobs -p)
    start 3 -node=x -voters=x,y -data-dir=../x
    start 4 -node=y -voters=x,y -data-dir=../y -join=$net.3
    retry thane lock -rpc-addr=$net.3:7373 job -- true
    stop KILL $original
    start 1 -node=a -voters=a,b -data-dir=data
    is_marked() { ! thane join $net.3 && grep 'has met another cluster' ../1.log; }
    retry is_marked
    pack
    exit
fi

flags=(-config-dir=config -data-dir=data)
store=
if ((release >= 4)); then
    thane init -voters=a -seeds=$net.1 init
    sed -i "s|$PWD/||" init/env
    sed -n 's/^export THANE_TOKEN=//p' init/env >token
    grep -vE '^(retry_join|data_dir|http_addr|dns_addr) ' init/a.toml >config/a.toml
    store=-store
else
    echo '{"node_name": "a", "order_voters": ["a"]}' >config/a.json
    echo secret >token
    echo '{"rpc_auth": "secret"}' >config/token.json
fi
SERF_RPC_AUTH=$(<token)
if ((release >= 2)); then
    echo '{"cell": "paris", "enable_services": true}' >config/cell.json
    flags+=(-http-addr=$net.1:8500)
fi
if ((release == 2 || release == 3)); then
    echo '{"http_kv": "order"}' >config/kv.json
fi
if ((release == 3)); then
    mkdir init
    key=$(thane operator keygen init/operator.key | grep -oEm1 '[A-Za-z0-9+/]{43}=')
    thane identity token $signed -role=voter a >join-token
    echo '{"acl": true, "identity": "required", "join_token_file": "join-token",
        "operator_public_keys": ["'"$key"'"]}' >config/acl.json
fi

start 1 "${flags[@]}"
agent=$!
retry thane order
thane topics create gossiped -order=causal -token=ed25519 -keep=500
thane topics create ordered -order=total
thane topics create deleted -order=total -keep=1
thane publish gossiped one
thane publish ordered one
thane kv put $store value old
thane kv put $store deleted old
thane kv put $store -ttl=876000h expiring later
thane kv put $store -field=color map blue
thane kv put $store -element=kept set
thane kv put $store -element=deleted set
thane kv count $store -by=5 counter
thane kv count $store -by=100 reset

if ((release >= 2)); then
    thane kv put -shared region europe
    http PUT 'kv/first?flags=42' one
    http PUT kv/deleted old
    session=$(http PUT session/create '{"Name": "holder", "Checks": [], "NodeChecks": []}' | jq -r .ID)
    http PUT "kv/locks/held?acquire=$session" holder
    http PUT agent/service/register '{"Name": "web", "Port": 80, "Tags": ["blue"], "Check": {"TTL": "1h"}}'
    http PUT agent/service/register '{"Name": "deleted"}'
    http PUT catalog/register '{"Node": "external", "Address": "192.0.2.1", "Service": {"Service": "db", "Port": 5432}}'
fi
if ((release >= 3)); then
    http POST query '{"Name": "nearest", "Service": {"Service": "db"}}'
    echo 'key "first" { policy = "read" }' | thane acl policy set $signed reader -
    thane acl token create $signed -policy=reader reader >reader-token
    thane acl token create $signed -policy=reader revoked >revoked-token
    thane identity token $signed -role=member b >../b.token
    key=$(grep -h operator_public_keys config/* | grep -oE '[A-Za-z0-9+/]{43}=')
    SERF_RPC_AUTH= start 2 -node=b -cell=paris -data-dir=../b -join=$net.1 \
        -identity=required -join-token-file=../b.token -operator-public-keys="$key"
    has_joined() { thane members | grep '^b '; }
    retry has_joined
    SERF_RPC_AUTH= thane leave -rpc-addr=$net.2:7373
    thane identity revoke $signed b
fi
if ((release >= 5)); then
    thane voters resize 100MiB
fi
if ((release >= 6)); then
    thane lock -min-interval=876000h nightly -- true
    # A snapshot with more than 4 MiB of keys has its own format.
    for number in {1..9}; do
        head -c 500000 /dev/zero | thane kv put "large/$number" -
    done
fi

# More than 16 MiB of entries make the voter save a Raft snapshot.
for _ in {1..36}; do
    head -c 500000 /dev/zero | thane publish deleted -
done
thane topics delete deleted

# The second run is another writer and publisher.
stop TERM $agent
start 1 "${flags[@]}"
retry thane order
if ((release >= 3)); then
    thane acl token revoke $signed revoked
    thane identity list -format=json >identities.json
fi
if ((release >= 2)); then
    http PUT agent/service/deregister/deleted
    http PUT 'agent/service/maintenance/web?enable=true&reason=repairs'
    http DELETE kv/deleted
    http PUT kv/second two
    http GET 'kv/?recurse' >consistent.json
fi
thane publish gossiped two
thane publish ordered two
for topic in gossiped ordered; do
    thane subscribe -from=oldest -count=2 -format=json $topic | jq -s 'map(del(.cursor))' >$topic.json
done
thane topics keys -format=json | jq 'map({member, key})' >keys.json
thane kv put $store value new
thane kv delete $store deleted
thane kv delete $store -element=deleted set
thane kv count $store -by=2 counter
thane kv delete $store reset
thane kv count $store reset
# Thane 0.1.0 acknowledges writes before they are on disk, and does not report when they are.
sleep 3
pack
