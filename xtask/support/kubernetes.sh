#!/usr/bin/env bash
# Usage: kubernetes.sh DIRECTORY THANE_BINARY COMMAND...
#
# Starts a one-node Kubernetes cluster that needs no registry, and runs the command. `cargo xtask kubernetes` runs this script
# as process 1 of new network, mount and process namespaces, so the whole cluster ends with it.
# There is no kube-proxy, so only headless Services work.
set -euo pipefail
[ $$ = 1 ] || { echo "this script changes mounts and the network; run it with 'cargo xtask kubernetes'" >&2; exit 1; }
dir=$1 thane=$2
shift 2
cd "$dir"
export KUBECONFIG=$dir/kubeconfig KUBECACHEDIR=$dir/cache

daemon() { "$@" </dev/null >"$1.log" 2>&1 & }

retry() {
    for _ in $(seq 180); do
        "$@" >/dev/null 2>&1 && return
        sleep 1
    done
    echo "timed out waiting for '$*'; see the logs in $dir" >&2
    return 1
}

isolate() {
    ip link set lo up
    ip link add cni0 address 02:00:00:00:00:01 type bridge
    ip addr add 10.244.0.1/24 dev cni0
    ip link set cni0 up
    # Hide the host's container engine. The pods' logs stay available after the run.
    mount -t tmpfs tmpfs /run
    mount -t tmpfs tmpfs /var/lib
    mkdir logs
    mount --bind logs /var/log
    # The kubelet would change these kernel settings for the whole host, so give it plain files instead.
    for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
        kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
        file=$(mktemp -p /run)
        echo "${setting#*=}" >"$file"
        mount --bind "$file" "/proc/sys/${setting%=*}"
    done
    mount --make-rshared /
    if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
        mkdir -p /sys/fs/cgroup/thane-test
    else
        for controller in /sys/fs/cgroup/*/; do mkdir -p "${controller}thane-test"; done
        for file in cpuset.cpus cpuset.mems; do cat "/sys/fs/cgroup/cpuset/$file" >"/sys/fs/cgroup/cpuset/thane-test/$file"; done
    fi
}

configure() {
    openssl req -x509 -newkey rsa:2048 -nodes -days 2 -subj /CN=test -addext subjectAltName=IP:10.244.0.1 \
        -keyout key.pem -out cert.pem 2>/dev/null
    token=$(openssl rand -hex 16)
    echo "$token,admin,1,system:masters" >tokens.csv
    kubectl config set-cluster test --server=https://10.244.0.1:6443 --certificate-authority=cert.pem --embed-certs >/dev/null
    kubectl config set-credentials admin --token="$token" >/dev/null
    kubectl config set-context test --cluster=test --user=admin >/dev/null
    kubectl config use-context test >/dev/null

    mkdir -p cni
    cat >cni/net.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "cni0", "isGateway": true,
 "ipam": {"type": "host-local", "subnet": "10.244.0.0/24"}}]}
END
    cat >containerd.toml <<END
version = 2
root = "$dir/containerd"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:1"
restrict_oom_score_adj = true
cni = { bin_dir = "/usr/lib/cni", conf_dir = "$dir/cni" }
containerd = { snapshotter = "overlayfs" }
END
    cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
authentication: {webhook: {enabled: false}, anonymous: {enabled: true}}
authorization: {mode: AlwaysAllow}
clusterDNS: [10.244.0.1]
clusterDomain: cluster.local
resolvConf: ""
cgroupRoot: /thane-test
oomScoreAdj: 0
makeIPTablesUtilChains: false
imageGCHighThresholdPercent: 100
evictionHard: {nodefs.available: 0%, imagefs.available: 0%}
syncFrequency: 10s
END
    cat >Corefile <<END
. {
    bind 10.244.0.1
    kubernetes cluster.local {
        kubeconfig $KUBECONFIG test
    }
}
END
}

# import_image NAME ROOT CONFIG: imports a directory as an image with one layer.
import_image() {
    mkdir image
    tar -C "$2" -cf image/layer.tar .
    printf '{"architecture":"%s","os":"linux","config":%s,"rootfs":{"type":"layers","diff_ids":["sha256:%s"]}}' \
        "$(dpkg --print-architecture)" "$3" "$(sha256sum <image/layer.tar | cut -d' ' -f1)" >image/config.json
    printf '[{"Config":"config.json","RepoTags":["%s"],"Layers":["layer.tar"]}]' "$1" >image/manifest.json
    tar -C image -c . | ctr --namespace k8s.io images import - >/dev/null
    rm -r image "$2"
}

# copy_program BINARY ROOT NAME: copies a binary, and its libraries if it has any.
copy_program() {
    install -D "$1" "$2/bin/$3"
    { ldd "$1" 2>/dev/null | grep -o '/[^ ]*' || true; } | xargs -r cp --parents -L -t "$2"
}

import_images() {
    copy_program "$(command -v busybox)" rootfs sleep
    import_image localhost/pause:1 rootfs '{"Entrypoint":["/bin/sleep","1000000"]}'
    copy_program "$thane" rootfs thane
    import_image localhost/thane:first rootfs '{"Entrypoint":["thane"],"Env":["PATH=/bin"]}'
    ctr --namespace k8s.io images tag localhost/thane:first localhost/thane:second >/dev/null
}

start() {
    daemon etcd --data-dir=/run/etcd
    daemon containerd --config containerd.toml
    daemon kube-apiserver --etcd-servers=http://127.0.0.1:2379 --advertise-address=10.244.0.1 --service-cluster-ip-range=10.96.0.0/24 \
        --tls-cert-file=cert.pem --tls-private-key-file=key.pem --token-auth-file=tokens.csv --authorization-mode=RBAC \
        --service-account-issuer=test --service-account-key-file=key.pem --service-account-signing-key-file=key.pem \
        --kubelet-preferred-address-types=InternalIP
    retry ctr version
    import_images
    retry kubectl get --raw /readyz
    daemon kube-controller-manager --kubeconfig=kubeconfig --leader-elect=false --service-account-private-key-file=key.pem --root-ca-file=cert.pem \
        --flex-volume-plugin-dir=/run/flex
    daemon kube-scheduler --kubeconfig=kubeconfig --leader-elect=false
    daemon kubelet --config=kubelet.yaml --kubeconfig=kubeconfig --root-dir="$dir/kubelet" --hostname-override=node --node-ip=10.244.0.1 \
        --volume-plugin-dir=/run/flex
    daemon coredns -conf Corefile
    retry kubectl wait --for=condition=Ready node/node --timeout=1s
    retry kubectl get serviceaccount default
}

create_volumes() {
    for n in $(seq 9); do
        mkdir -p "volumes/$n"
        cat <<END
---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: v$n}, spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce],
 local: {path: $dir/volumes/$n},
 nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}}}}
END
    done | kubectl create -f - >/dev/null
}

isolate
configure
start
create_volumes
# The shell stays process 1, because it reaps the orphans that the container runtime leaves.
"$@"
exit
