package main

import (
	"bufio"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"time"

	"golang.org/x/net/http2"
)

// system describes a cluster of three. In its shell commands, $N is a member's number and $IP its address.
type system struct {
	name, port, serve, isLeader, lock string
	speak                             func(net.Conn) writer
}

func thane(name string, request func(key int) string) system {
	return system{name, ":8500",
		`"$THANE" agent -node=m$N -data-dir="$DATA" -bind=$IP -rpc-addr=$IP:7373 -http-addr=$IP:8500 \
		-kv=consistent -voters=m1,m2,m3 -retry-join=127.0.0.1 -retry-interval=1s`,
		`"$THANE" voters status | grep "m$N  *leader" && "$THANE" topics create load`,
		`"$THANE" lock -lease=5s job sh -c 'echo; exec sleep 999'`,
		func(connection net.Conn) writer {
			reader := bufio.NewReader(connection)
			return func(key int, value []byte) (outcome, bool) {
				head := fmt.Sprintf("%s HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n", request(key), len(value))
				// An early refusal can interrupt the write, so only the response counts.
				(&net.Buffers{[]byte(head), value}).WriteTo(connection)
				response, err := http.ReadResponse(reader, nil)
				if err != nil || response.Body.Close() != nil {
					return failed, false
				}
				return map[int]outcome{200: succeeded, 429: refused, 503: refused}[response.StatusCode], !response.Close
			}
		}}
}

// Without compaction, etcd would keep every overwritten value.
var etcd = system{"etcd writes", ":2379",
	`etcd --name=m$N --data-dir="$DATA" --{listen,advertise}-client-urls=http://$IP:2379 \
	--{listen,initial-advertise}-peer-urls=http://$IP:2380 --auto-compaction-retention=1s --quota-backend-bytes=8000000000 \
	--initial-cluster=m1=http://127.0.0.1:2380,m2=http://127.0.0.2:2380,m3=http://127.0.0.3:2380`,
	`etcdctl --endpoints=$IP:2379 endpoint status | grep true`,
	`etcdctl --endpoints=$IP:2379 lock --ttl=5 job`,
	func(connection net.Conn) writer {
		client, err := new(http2.Transport).NewClientConn(connection)
		if err != nil {
			return nil
		}
		return func(key int, value []byte) (outcome, bool) {
			// A gRPC frame, and a PutRequest with a one-byte key.
			head := binary.AppendUvarint([]byte{5: 0x0a, 1, byte(key), 0x12}, uint64(len(value)))
			binary.BigEndian.PutUint32(head[1:], uint32(len(head)-5+len(value)))
			request := must(http.NewRequest("POST", "http://localhost/etcdserverpb.KV/Put", &net.Buffers{head, value}))
			request.Header.Set("Content-Type", "application/grpc")
			response, err := client.RoundTrip(request)
			if err != nil {
				return failed, false
			}
			defer response.Body.Close()
			io.Copy(io.Discard, response.Body)
			status := response.Header.Get("Grpc-Status") + response.Trailer.Get("Grpc-Status")
			// RESOURCE_EXHAUSTED and UNAVAILABLE correspond to 429 and 503.
			return map[string]outcome{"0": succeeded, "8": refused, "14": refused}[status], true
		}
	}}

// leader is the server under load.
type leader struct {
	system
	ip  string
	pid int
}

// run calls measure on a new cluster, and reports whether a lock held through the leader survived.
func (s system) run(measure func(leader)) bool {
	directory := must(os.MkdirTemp("", ""))
	defer os.RemoveAll(directory)
	shell := func(member int, line string) *exec.Cmd {
		const setup = "N=%d IP=127.0.0.$N DATA=$0/$N; export THANE_RPC_ADDR=$IP:7373; exec %s"
		return exec.Command("bash", "-c", fmt.Sprintf(setup, member+1, line), directory)
	}
	var pids [3]int
	for member := range pids {
		server := shell(member, s.serve)
		check(server.Start())
		defer server.Wait()
		defer server.Process.Kill()
		pids[member] = server.Process.Pid
	}
	member := 0
	for started := time.Now(); shell(member, s.isLeader).Run() != nil; member = (member + 1) % 3 {
		if time.Since(started) > time.Minute {
			panic("no leader after a minute of: " + s.serve)
		}
		time.Sleep(100 * time.Millisecond)
	}
	// The holder prints a line once it has the lock, and exits if it loses the lock.
	holder := shell(member, s.lock)
	output := must(holder.StdoutPipe())
	check(holder.Start())
	defer holder.Process.Kill()
	must(bufio.NewReader(output).ReadString('\n'))
	exited := make(chan error, 1)
	go func() { exited <- holder.Wait() }()
	measure(leader{s, fmt.Sprint("127.0.0.", member+1), pids[member]})
	return len(exited) == 0
}

// client returns a function that writes over one connection. It connects on demand, and hangs up when the context ends.
func (l leader) client(ctx context.Context) func(key int, value []byte) outcome {
	var write writer
	var broken chan struct{}
	return func(key int, value []byte) outcome {
		if write == nil {
			connection, err := new(net.Dialer).DialContext(ctx, "tcp", l.ip+l.port)
			if err != nil {
				return failed
			}
			broken = make(chan struct{})
			go func(broken chan struct{}) {
				select {
				case <-ctx.Done():
				case <-broken:
				}
				connection.Close()
			}(broken)
			if write = l.speak(connection); write == nil {
				return failed
			}
		}
		result, isOpen := write(key, value)
		if !isOpen {
			close(broken)
			write = nil
		}
		return result
	}
}

// peakMB is 0 if the server has crashed.
func (l leader) peakMB() int {
	_, rest, _ := strings.Cut(string(must(os.ReadFile(fmt.Sprintf("/proc/%d/status", l.pid)))), "VmHWM:")
	var kib int
	fmt.Sscan(rest, &kib)
	return kib * 1024 / 1e6
}
