# A voter starts from an older image with its Raft log, which the manual warns against.
thane init -voters=a,b,c prod
. prod/env
for host in a b c; do deploy prod/$host.toml $host; done
tunnel=b
eventually has_followers 2
thane kv put color red

stop b
cp -a hosts/b/lib/thane image
restart b
eventually has_followers 2

echo "A write is committed without c."
stop c
eventually thane kv put color blue
eventually prints '^blue$' on a thane kv get color
stop a
stop b

echo "The reverted voter forms a majority with c, and the write is lost."
rm -r hosts/b/lib/thane
mv image hosts/b/lib/thane
restart b
restart c
eventually thane kv put shape round
prints '^red$' thane kv get color

echo "The voter that knew of the commit stops, and reports it."
restart a
eventually prints 'has committed entries that the leader . does not have' cat hosts/a/log
eventually prints '^a +recovering' thane voters
prints 'a: is a voter, but is not participating' thane doctor

echo "It rejoins once the operator accepts the loss."
stop a
mv hosts/a/lib/thane/data/order.redb .
restart a
eventually has_followers 2
eventually prints '^round$' on a thane kv get shape
