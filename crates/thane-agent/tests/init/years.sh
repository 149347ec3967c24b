# Two years in the life of a cluster. Time passes while all agents are stopped.
cat > clock.c <<'EOF'
#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdlib.h>
#include <time.h>
int clock_gettime(clockid_t clock, struct timespec *time) {
    static int (*real)(clockid_t, struct timespec *);
    if (!real) real = dlsym(RTLD_NEXT, "clock_gettime");
    int result = real(clock, time);
    if (clock == CLOCK_REALTIME) time->tv_sec += atol(getenv("DAY")) * 86400;
    return result;
}
EOF
cc -shared -fPIC -o clock.so clock.c -ldl
export DAY=0 LD_PRELOAD="$PWD/clock.so"

# Moves to this day, with only these hosts running.
on_day() {
    for host in a b c d e; do stop $host; done
    DAY=$1; shift
    for host; do restart $host; done
    for host; do eventually on $host thane ready; done
}

thane init -voters=a,b,c prod
. prod/env
tunnel=a
for host in a b c; do deploy prod/$host.toml $host; done
for host in d e; do deploy prod/member.toml $host; done
eventually thane kv put color blue
eventually prints '"d".*"e"|"e".*"d"' cat hosts/a/lib/thane/data/admitted-members.json
contractor=$(thane acl token create -policy=admin -ttl=2400h contractor)
refused 'clock' on a env DAY=365 thane acl token create -policy=admin -ttl=8h early

echo "Two machines have been off for months, and one of them is stolen."
on_day 90 a b c
refused 'contractor (expires in' thane doctor
prints '^e +left +valid' thane identity list
prints 'These members stay: d$' thane identity revoke e
first=$THANE_TOKEN
thane acl token rotate admin
. prod/env
refused 'ACL not found' thane members -rpc-auth="$first"

echo "The other machine returns, with a clock that has stood still."
on_day 300 a b c
DAY=0; restart d; DAY=300
eventually prints '^d .* alive' thane members
is_refused() { on d thane members -rpc-auth="$contractor" 2>&1 | grep 'ACL not found'; }
eventually is_refused
refused 'd (' thane doctor
restart e
eventually prints 'no longer admit this node' cat hosts/e/log

echo "The stolen machine's hardware is replaced, and takes over from a dead voter."
on_day 400 a b
rm -r hosts/e/lib/thane/*
thane init -voters=e prod > steps
grep 'ssh -fN .* root@e$' steps
eval "$(grep 'scp prod/e.toml' steps)"
eventually thane voters add e
thane voters remove c
prints ' c +voter +closed' thane identity list
[ ! -e prod/c.toml ]

echo "The administrator's token is lost."
on_day 600 a b e
second=$THANE_TOKEN
rm prod/env
THANE_TOKEN= thane acl token rotate admin
. prod/env
eventually thane backup save last.backup

echo "All servers are lost, and are rebuilt from the directory and the backup."
on_day 730
for host in a b e; do rm -r hosts/$host/lib/thane/*; deploy prod/$host.toml $host; done
eventually has_followers 2
prints ' c +voter +closed' thane identity list
for old in "$first" "$second"; do refused 'ACL not found' thane members -rpc-auth="$old"; done
thane backup restore last.backup
prints '^blue$' thane kv get color
prints '^d +left +valid' thane identity list
restart d
eventually prints '^d .* alive' thane members
