# A topic that is sharded over the maximum number of Raft groups.
thane init -voters=a,b,c prod
. prod/env
for host in a b c; do
    echo 'order_groups = 8' > hosts/$host/etc/groups.toml
    deploy prod/$host.toml $host
done
deploy prod/member.toml d
tunnel=d
eventually has_followers 16
eventually thane topics create ledger -order=total -shard=key

# These keys cover all groups.
keys=$(seq 24)
published=0

# Publishes the next 20 numbers under a key, without waiting between them.
publish_key() { seq -f "$1 %g" $((published + 1)) $((published + 20)) | thane publish -key="$1" ledger -; }

# A busy machine can cost a group its leader, so a failed command is repeated.
publish() {
    for key in $keys; do eventually publish_key "$key"; done
    published=$((published + 20))
}

# Prints a host's messages, sorted by key and otherwise in the order of delivery.
messages_at() { on "$1" thane subscribe ledger -from=oldest -until-now | sort -s -n -k1,1; }

# Checks that d and these voters have each key's messages in the same order, which is the order of publication.
have_all() {
    for key in $keys; do seq -f "$key %g" $published; done > expected
    messages_at d > delivered
    awk '!seen[$0]++' delivered | cmp - expected || return
    for voter in "$@"; do messages_at "$voter" | cmp - delivered || return; done
}

echo "The keys are spread over the groups."
publish
eventually have_all a b c
eventually thane subscribe ledger -from=oldest -until-now -format=json
[ "$(grep -oE '"ordered_by":"[^"]*"' last | sort -u | wc -l)" = 8 ]

echo "Every group survives the loss of any one voter."
for host in a b c; do
    stop $host
    publish
    restart $host
    eventually has_followers 16
done

echo "A voter that has lost its disk joins every group again."
stop b
rm -r hosts/b/lib/thane/*
restart b
eventually has_followers 16
stop a
publish
eventually have_all b c
