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
thane topics create ledger -order=total -shard=key

# Three keys for each group make it likely that no group is idle.
keys=$(seq 24)
published=0

# Publishes the next 20 numbers under every key, without waiting between them.
publish() {
    jobs=
    for key in $keys; do
        seq -f "$key %g" $((published + 1)) $((published + 20)) | thane publish -key="$key" ledger - &
        jobs="$jobs $!"
    done
    for job in $jobs; do wait "$job"; done
    published=$((published + 20))
}

# Checks that a host has every message once, and each key's messages in the order of publication.
has_all() {
    for key in $keys; do seq -f "$key %g" $published; done > expected
    on "$1" thane subscribe ledger -from=oldest -until-now | sort -s -n -k1,1 | cmp - expected
}

echo "The keys are spread over the groups."
publish
for host in a b c d; do has_all $host; done
groups=$(thane subscribe ledger -from=oldest -until-now -format=json | grep -oE '"ordered_by":"[^"]*"' | sort -u | wc -l)
[ "$groups" = 8 ]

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
for host in b c d; do has_all $host; done
