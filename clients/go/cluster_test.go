//go:build linux

package thane_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"strings"
	"syscall"
	"testing"
	"time"

	"thane"
)

const (
	// patience is the maximum time for any one step. It only catches hangs.
	patience  = 2 * time.Minute
	rootToken = "root-token-of-the-tests"
)

// The tests share three voters with ACLs, and leave them running. Topics and keys outlive their test, so -count must be 1.
var (
	a, b, c     *agent
	agents      []*agent
	program     string
	operatorKey string
	ctx         = context.Background()
)

func TestMain(m *testing.M) {
	if os.Getenv("THANE_PROGRAM") == "" {
		fmt.Fprintln(os.Stderr, "Set THANE_PROGRAM to the path of the agent binary.")
		os.Exit(2)
	}
	program = must(filepath.Abs(os.Getenv("THANE_PROGRAM")))
	directory := must(os.MkdirTemp("", "thane-"))
	defer os.RemoveAll(directory)
	a, b, c = newAgent("a", directory), newAgent("b", directory), newAgent("c", directory)
	agents, operatorKey = []*agent{a, b, c}, filepath.Join(directory, "operator.key")
	config := must(json.Marshal(map[string]any{
		"acl":                  true,
		"rpc_auth":             rootToken,
		"operator_public_keys": []string{must(a.run("operator", "keygen", operatorKey))},
		"encrypt_key":          must(a.run("keygen")),
		"retry_join":           []string{a.gossip, b.gossip, c.gossip},
		"retry_interval":       "1s",
	}))
	check(os.WriteFile(filepath.Join(directory, "config.json"), config, 0o600))
	for _, agent := range agents {
		agent.start()
		defer agent.kill()
	}
	m.Run()
}

type agent struct {
	*thane.Client
	name, directory   string
	gossip, rpc, http string
	process           *exec.Cmd
}

func newAgent(name, parent string) *agent {
	// An address that no other test uses keeps the ports free while the agent is down.
	random := rand.New(rand.NewSource(time.Now().UnixNano()))
	host := fmt.Sprintf("127.%d.%d.%d", 250+random.Intn(5), random.Intn(256), 1+random.Intn(254))
	n := &agent{name: name, directory: filepath.Join(parent, name)}
	for _, address := range []*string{&n.gossip, &n.rpc, &n.http} {
		listener := must(net.Listen("tcp", host+":0"))
		defer listener.Close()
		*address = listener.Addr().String()
	}
	check(os.Mkdir(n.directory, 0o700))
	n.Client = connect(n.http, rootToken)
	return n
}

func connect(address, token string) *thane.Client {
	return must(thane.New(thane.Config{Address: address, Token: token, Logf: func(string, ...any) {}}))
}

// logged returns a client whose warnings arrive on a channel.
func (n *agent) logged() (*thane.Client, chan string) {
	lines := make(chan string, 1000)
	logf := func(format string, args ...any) { lines <- fmt.Sprintf(format, args...) }
	return must(thane.New(thane.Config{Address: n.http, Token: rootToken, Logf: logf})), lines
}

func (n *agent) unix() string { return "unix://" + filepath.Join(n.directory, "http") }

func (n *agent) start() {
	log := must(os.Create(filepath.Join(n.directory, "log")))
	defer log.Close()
	n.process = exec.Command(program, "agent", "-node="+n.name, "-data-dir=data", "-config-file=../config.json", "-order-voters=a,b,c",
		"-tag=role=role-"+n.name, "-bind="+n.gossip, "-rpc-addr="+n.rpc, "-http-addr="+n.http+","+n.unix())
	n.process.Dir, n.process.Stdout, n.process.Stderr = n.directory, log, log
	n.process.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	check(n.process.Start())
	if _, err := retryValue(func() ([]thane.Member, error) { return n.Members(ctx, thane.MemberFilter{}) }); err != nil {
		panic(fmt.Sprintf("%s did not start: %v\n%s", n.name, err, must(os.ReadFile(log.Name()))))
	}
}

func (n *agent) kill() {
	check(n.process.Process.Kill())
	must(n.process.Process.Wait())
}

func (n *agent) whileKilled(action func()) {
	n.kill()
	defer n.start()
	action()
}

func (n *agent) whilePaused(action func()) {
	check(n.process.Process.Signal(syscall.SIGSTOP))
	must(syscall.Wait4(n.process.Process.Pid, nil, syscall.WUNTRACED, nil))
	defer n.process.Process.Signal(syscall.SIGCONT)
	action()
}

func (n *agent) run(args ...string) (string, error) {
	command := exec.Command(program, args...)
	command.Env = []string{"SERF_RPC_ADDR=" + n.rpc, "SERF_RPC_AUTH=" + rootToken}
	output, err := command.Output()
	return strings.TrimSpace(string(output)), err
}

// settle waits until every agent serves both key spaces, and returns a leader that the cluster can afford to lose.
func settle() (leader *agent) {
	for _, agent := range agents {
		list(agent.Consistent, "")
		list(agent.KV, "")
	}
	waitFor("a leader with two followers", func() bool {
		var status struct {
			MayFail int `json:"may_fail"`
			Voters  []struct{ Member, State string }
		}
		output, err := a.run("order", "-format=json")
		if err != nil {
			return false
		}
		check(json.Unmarshal([]byte(output), &status))
		for _, voter := range status.Voters {
			if voter.State == "leads" {
				leader = map[string]*agent{"a": a, "b": b, "c": c}[voter.Member]
			}
		}
		return leader != nil && status.MayFail > 0
	})
	return leader
}

func list(keys thane.Keys, prefix string) []thane.Entry {
	return must(retryValue(func() ([]thane.Entry, error) { return keys.List(ctx, prefix) }))
}

func put(keys thane.Keys, key, value string) {
	check(retry(func() error { return keys.Put(ctx, key, []byte(value)) }))
}

func remove(keys thane.Keys, key string) {
	check(retry(func() error { return keys.Delete(ctx, key) }))
}

// retry repeats an idempotent request, since a busy machine can cause an election at any time.
func retry(request func() error) error {
	for deadline := time.Now().Add(patience); ; time.Sleep(100 * time.Millisecond) {
		err := request()
		if time.Now().After(deadline) || !(errors.Is(err, thane.ErrUnavailable) || errors.Is(err, thane.ErrInDoubt)) {
			return err
		}
	}
}

func retryValue[T any](request func() (T, error)) (value T, err error) {
	err = retry(func() error {
		value, err = request()
		return err
	})
	return value, err
}

func waitFor(what string, condition func() bool) {
	for deadline := time.Now().Add(patience); !condition(); time.Sleep(100 * time.Millisecond) {
		if time.Now().After(deadline) {
			panic("timed out waiting for " + what)
		}
	}
}

func receive[T any](t *testing.T, items <-chan T) (item T) {
	t.Helper()
	select {
	case item = <-items:
	case <-time.After(patience):
		t.Fatalf("timed out waiting for a %T", item)
	}
	return item
}

// follow runs a watch or a subscription until the test ends. Its handler blocks until the test has received the item.
func follow[T any](t *testing.T, run func(context.Context, func(T) error) error) (<-chan T, <-chan error) {
	running, cancel := context.WithCancel(ctx)
	t.Cleanup(cancel)
	items, ended := make(chan T), make(chan error, 1)
	go func() {
		ended <- run(running, func(item T) error {
			select {
			case items <- item:
			case <-running.Done():
			}
			return running.Err()
		})
	}()
	return items, ended
}

func equal[T any](t *testing.T, got, want T) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Fatalf("got %+v, want %+v", got, want)
	}
}

func failsWith(t *testing.T, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Fatalf("got the error %q, want %q", got, want)
	}
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
