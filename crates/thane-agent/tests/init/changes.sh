# The life of a cluster after its first start.
thane init -voters=a,b,c prod
. prod/env

echo "A member's file cannot take a voter's name, even before that voter has joined."
scp prod/member.toml d:/etc/thane.d/
for flags in -node=c -node=C -voters=d '-node=c -voters=x'; do
    refused 'like a voter' on d thane agent -config-dir=/etc/thane.d $flags
done
deploy prod/a.toml a
tunnel=a
grep -E '^(retry_join|retry_interval|data_dir|identity|operator_public_keys|join_token) ' prod/member.toml > hosts/e/etc/bare.toml
echo 'node_name = "c"' >> hosts/e/etc/bare.toml
restart e
eventually prints "does not cover the member's name" cat hosts/e/log
[ "$(thane members | cut -c1)" = a ]
stop e
rm -r hosts/e/etc/bare.toml hosts/e/lib/thane/*

deploy prod/b.toml b
deploy prod/c.toml c
restart d
eventually has_followers 2

echo "No file of a host has a token for the API."
refused 'requires a token' on d env -u THANE_TOKEN thane kv get color
for secret in $(cat prod/a.toml prod/member.toml | grep -oE '[A-Za-z0-9+/=:-]{32,}' | sort -u); do
    refused 'ACL not found' on d thane members -rpc-auth="$secret"
done

echo "Root on a host diagnoses and reloads its agent, and nothing more."
as_root() { on d env -u THANE_TOKEN thane "$@"; }
eventually prints '^d sees 4 members' as_root doctor
for command in members 'explain a' info reload; do as_root $command; done
refused 'host token' as_root doctor -member=a
secret=$(cut -d: -f2 hosts/d/lib/thane/data/host-token | cut -d' ' -f1)
for command in leave 'tags -set a=b' 'kv get color' 'acl list' 'identity list' 'keys -list' 'backup save saved'; do
    refused 'Permission denied' on d env THANE_TOKEN="$secret" thane $command
done
refused 'ACL not found' on a thane members -rpc-auth="$secret"

echo "A setting that loses to the generated file is reported, also through another agent."
echo 'dns_addr = "127.0.0.1:53"' > hosts/d/etc/local.toml
prints 'dns_addr in /etc/thane.d/local.toml has no effect' on d thane validate /etc/thane.d
as_root reload
refused 'zz-local.toml' thane doctor -member=d
rm hosts/d/etc/local.toml

echo "Identities count as encryption."
prints 'encrypted = true' thane info
refused 'identities encrypt' thane keys -list

echo "A member uses locks and consistent keys, but cannot become a voter."
eventually on d thane lock job -- true
on d thane kv -consistent put color blue
refused 'role' thane voters add d

echo "A member is promoted with a new file."
thane init -voters=d -group=web prod > steps
scp prod/web.toml e:/etc/thane.d/
scp prod/d.toml d:/etc/thane.d/
refused 'both set join_token' on d thane validate /etc/thane.d
eval "$(grep 'scp prod/d.toml' steps)"
eventually thane voters add d
eventually has_followers 3
prints '^voters = \["a", "b", "c", "d"\]' cat prod/web.toml

echo "Groups have lost its name."
echo 'node_name = "d"' > hosts/e/etc/name.toml
restart e
eventually prints "does not cover the member's name" cat hosts/e/log
rm hosts/e/etc/name.toml
restart e
eventually prints '^e .* alive' thane members

echo "The administrator's token is replaced, and a wiped voter does not bring it back."
old=$THANE_TOKEN
THANE_TOKEN=$(thane acl token create -policy=admin alice)
thane acl token revoke admin
stop b
rm -r hosts/b/lib/thane/*
restart b
eventually prints '^blue$' on b thane kv -consistent get color
eventually has_followers 3
for host in a b; do refused 'ACL not found' on $host thane members -rpc-auth="$old"; done
