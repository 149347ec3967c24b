//go:build linux

package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"time"
	"unsafe"

	"github.com/nats-io/nats.go"
)

func host(member int) string { return fmt.Sprintf("127.89.0.%d", member+1) }

// cluster is a set of servers on loopback addresses. Its kind is one of:
//
//	thane, disk, init   agents in memory, with data directories, or configured by `thane init`
//	nats, central, js   a full mesh of NATS servers, one server, or a mesh with JetStream on (up to) three of them
type cluster struct {
	kind, folder, token string
	members             int
	processes           []*exec.Cmd
}

func (c *cluster) spawn(member int, program string, arguments ...string) {
	command := exec.Command(program, arguments...)
	output := must(os.Create(fmt.Sprintf("%s/%d.log", c.folder, member)))
	defer output.Close()
	command.Stdout, command.Stderr, command.SysProcAttr = output, output, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setsid: true}
	check(command.Start())
	c.processes = append(c.processes, command)
}

func (c *cluster) isThane() bool { return c.kind == "thane" || c.kind == "disk" || c.kind == "init" }

func startCluster(kind string, members int) *cluster {
	c := &cluster{kind: kind, members: members, folder: must(os.MkdirTemp("", "cluster-"))}
	program, port := os.Getenv("THANE"), ":4222"
	if kind == "init" {
		check(exec.Command(program, "init", "-seeds="+host(0), c.folder+"/prod").Run())
		c.token = regexp.MustCompile(`THANE_TOKEN=['"]?(\w+)`).FindStringSubmatch(string(must(os.ReadFile(c.folder + "/prod/env"))))[1]
	}
	for i := 0; i < members; i++ {
		ip, name := host(i), fmt.Sprintf("member-%02d", i)
		switch {
		case c.isThane():
			port = ":8500"
			flags := []string{"agent", "-node=" + name, "-bind=" + ip + ":7946", "-rpc-addr=" + ip + ":7373", "-http-addr=" + ip + port}
			if kind == "init" {
				flags = append(flags, "-config-file="+c.folder+"/prod/member.toml", "-dns-addr="+ip+":8600")
			} else if i > 0 {
				flags = append(flags, "-retry-join="+host(0), "-retry-interval=1s")
			}
			if kind != "thane" {
				flags = append(flags, "-data-dir="+c.folder+"/"+name)
			}
			c.spawn(i, program, append(flags, strings.Fields(strings.ReplaceAll(os.Getenv("AGENT_FLAGS"), "{ip}", ip))...)...)
		case kind == "central" && i > 0:
			continue
		default:
			flags := []string{"--addr", ip, "--port", "4222", "--server_name", name}
			if kind != "central" && members > 1 {
				routes := fmt.Sprintf("nats://%s:6222,nats://%s:6222", host(0), host(1))
				flags = append(flags, "--cluster_name", "bench", "--cluster", "nats://"+ip+":6222", "--routes", routes)
			}
			if kind == "js" && i < 3 {
				flags = append(flags, "--jetstream", "--store_dir", c.folder+"/"+name)
			}
			c.spawn(i, os.Getenv("NATS_SERVER"), flags...)
		}
		c.await(name+" listens", func() bool {
			connection, err := net.Dial("tcp", ip+port)
			return err == nil && connection.Close() == nil
		})
	}
	for i := 0; c.isThane() && i < members; i++ {
		c.await("all members have joined", func() bool { return strings.Count(c.get(i, "agent/members"), `"Status":1`) == members })
	}
	if members > 1 {
		time.Sleep(2 * time.Second)
	}
	return c
}

func (c *cluster) await(what string, isSo func() bool) {
	for deadline := time.Now().Add(60 * time.Second); !isSo(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			panic(fmt.Sprintf("timed out until %s\n%.2000s", what, must(os.ReadFile(c.folder+"/0.log"))))
		}
	}
}

func (c *cluster) stop() {
	for _, process := range c.processes {
		process.Process.Kill()
		process.Wait()
	}
	if os.Getenv("KEEP") == "" {
		os.RemoveAll(c.folder)
	}
}

// request returns the body of a successful response, or else nothing.
func (c *cluster) request(member int, method, path string) string {
	if path != "metrics" {
		path = "v1/" + path
	}
	request := must(http.NewRequest(method, "http://"+host(member)+":8500/"+path, nil))
	if c.token != "" {
		request.Header.Set("Authorization", "Bearer "+c.token)
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return ""
	}
	defer response.Body.Close()
	if body := must(io.ReadAll(response.Body)); response.StatusCode == 200 {
		return string(body)
	}
	return ""
}

func (c *cluster) get(member int, path string) string { return c.request(member, "GET", path) }

// create creates a topic with default settings, and waits until every member has it.
func (c *cluster) create(topic, settings string) {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	switch {
	case c.isThane():
		c.await("the topic is created", func() bool { return c.request(0, "PUT", "thane/topics/"+topic+"?"+settings) != "" })
		for i := 0; i < c.members; i++ {
			c.await("the topic has spread", func() bool { return c.get(i, "thane/topics/"+topic) != "" })
		}
	case c.kind == "js":
		// Like a topic's history together with the messages that linger after it.
		config := &nats.StreamConfig{Name: topic, Storage: nats.FileStorage, MaxBytes: 32 << 20, Replicas: 1}
		if c.members >= 3 {
			config.Replicas = 3
		}
		stream := must(natsDoor{}.connect(ctx, 0).JetStream())
		c.await("the stream is created", func() bool { _, err := stream.AddStream(config); return err == nil })
	}
}

func (c *cluster) remove(topic string) {
	if c.isThane() {
		c.request(0, "DELETE", "thane/topics/"+topic)
	}
}

// door takes the name "nats", "rpc", "go[-file[-batch]]", or "http" or "sse" with "-portable" and "-gzip".
func (c *cluster) door(name string) door {
	switch {
	case !c.isThane() || name == "nats":
		return natsDoor{isCentral: c.kind == "central", isJetStream: c.kind == "js"}
	case name == "rpc":
		return rpcDoor{c.token}
	case strings.HasPrefix(name, "go"):
		return goDoor{c.token, strings.Contains(name, "file"), strings.Contains(name, "batch")}
	}
	return httpDoor{c.token, strings.HasPrefix(name, "sse"), strings.Contains(name, "portable"), strings.Contains(name, "gzip")}
}

// counters sums Prometheus counters over the agents.
func (c *cluster) counters(names ...string) []float64 {
	sums := make([]float64, len(names))
	for i := 0; c.isThane() && i < c.members; i++ {
		text := c.get(i, "metrics")
		for at, name := range names {
			if found := regexp.MustCompile(`(?m)^thane_` + name + `_total (\S+)`).FindStringSubmatch(text); found != nil {
				sums[at] += must(strconv.ParseFloat(found[1], 64))
			}
		}
	}
	return sums
}

// cpu returns the CPU time of a process, in microseconds.
func cpu(pid int) float64 {
	var spent syscall.Timespec
	syscall.Syscall(syscall.SYS_CLOCK_GETTIME, uintptr(^pid<<3|2), uintptr(unsafe.Pointer(&spent)), 0)
	return float64(spent.Nano()) / 1e3
}

// wire returns the bytes that have passed between machines, including IP headers.
func (c *cluster) wire() float64 {
	name := "members"
	if c.kind == "central" {
		name = "clients"
	}
	text := must(exec.Command("nft", "list", "counter", "inet", "bench", name).Output())
	return must(strconv.ParseFloat(string(regexp.MustCompile(`bytes (\d+)`).FindSubmatch(text)[1]), 64))
}
