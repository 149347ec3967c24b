# The operator's machine, and stand-ins for the tools with which it reaches the hosts a to e.
#
# This runs as root in new namespaces. Each host has its own network, hostname, /etc/thane.d and /var/lib, and starts with the
# package's configuration. $PACKAGING is the directory of the package's files.
set -e
[ "$(hostname)" = serfhost ] || { echo "run this script through its test, which creates the namespaces"; exit 1; }
mkdir -p etc/thane.d
cp -a /etc/alternatives /etc/ld.so.cache etc/ || true
echo 'hosts: files' > etc/nsswitch.conf
mount --bind etc /etc
ip link add lan type bridge
ip link set lan up

# Repeats a command until it succeeds.
eventually() {
    deadline=$(($(date +%s) + 40))
    until "$@" > last 2>&1; do
        [ "$(date +%s)" -lt $deadline ] || { echo "timed out: $*"; cat last; exit 1; }
        sleep 0.1
    done
}

# Runs a command that must fail with this text.
refused() {
    text=$1; shift
    if "$@" > last 2>&1 || ! grep -qF -- "$text" last; then echo "not refused with '$text': $*"; cat last; exit 1; fi
}

prints() { pattern=$1; shift; "$@" | grep -E -- "$pattern"; }

on() { target=$1; shift; nsenter --target "$(cat "hosts/$target/pid")" --net --uts --mount --wd="$PWD" env -u THANE_RPC_ADDR "$@"; }

number=0
for host in a b c d e; do
    number=$((number + 1))
    echo "10.0.0.$number $host" >> etc/hosts
    mkdir -p hosts/$host/etc hosts/$host/lib/thane
    cp "$PACKAGING/thane.toml" hosts/$host/etc/
    unshare --net --uts --mount sh -c "hostname $host && mount --bind hosts/$host/etc /etc/thane.d &&
        mount --bind hosts/$host/lib /var/lib && echo \$\$ > hosts/$host/pid && exec sleep 600" &
    eventually test -s hosts/$host/pid
    ip link add to-$host type veth peer name eth0 netns "$(cat hosts/$host/pid)"
    ip link set to-$host master lan up
    on $host sh -c "ip link set lo up && ip address add 10.0.0.$number/24 dev eth0 && ip link set eth0 up"
done

stop() {
    [ -f "hosts/$1/agent" ] || return 0
    kill "$(cat "hosts/$1/agent")"
    wait "$(cat "hosts/$1/job")" || true
    rm "hosts/$1/agent"
}

restart() {
    stop "$1"
    : > "hosts/$1/log"
    on "$1" sh -c "echo \$\$ > hosts/$1/agent; exec thane agent -config-dir=/etc/thane.d" >> "hosts/$1/log" 2>&1 &
    echo $! > "hosts/$1/job"
    eventually prints 'Log data will now stream' cat "hosts/$1/log"
}

scp() { destination=${2#root@}; cp "$1" "hosts/${destination%%:/etc/thane.d/}/etc/"; }

ssh() {
    case $* in
        '-fN -L 17373:127.0.0.1:7373 -L 18500:127.0.0.1:8500 '*) tunnel=${6#root@} tunnel_addr=127.0.0.1:17373 ;;
        *' rm -f /etc/thane.d/'*) target=${1#root@}; shift; on "$target" "$@" ;;
        *' systemctl restart thane') restart "${1#root@}" ;;
        *' dig @127.0.0.1 -p 8600 +short '*) eventually on "${1#root@}" python3 -c "$DIG" "$7"; cat last ;;
        *) echo "unknown use of ssh: $*"; exit 1 ;;
    esac
}

DIG='
import socket, sys
name = b"".join(bytes([len(label)]) + label.encode() for label in sys.argv[1].split("."))
dns = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
dns.settimeout(3)
dns.sendto(b"id\1\0\0\1" + bytes(6) + name + b"\0\0\1\0\1", ("127.0.0.1", 8600))
response = dns.recv(512)
assert response[6:12] == b"\0\1" + bytes(4), response
print(socket.inet_ntoa(response[-4:]))'

# Once the tunnel is open, commands reach that host's loopback interface.
thane() {
    if [ -n "$tunnel" ] && [ "$THANE_RPC_ADDR" = "$tunnel_addr" ]; then on "$tunnel" thane "$@"; else command thane "$@"; fi
}

deploy() { scp "$1" "$2:/etc/thane.d/"; restart "$2"; }

has_followers() { [ "$(thane voters | grep -cE '^\w+( \(group [0-9]\))? +follower +[0-9]+ +0 ')" = "$1" ]; }
