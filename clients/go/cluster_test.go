//go:build linux

package thane_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"thane"
)

// patience is the maximum time for any one step. It only catches hangs.
const patience = 2 * time.Minute

// The tests share a -dev agent and three voters from "thane init", and leave them running. Topics and keys outlive their
// test, so -count must be 1.
var (
	a, b, c, dev *agent
	agents       []*agent
	program      string
	ctx          = context.Background()
	// certificate is self-signed, for localhost and 127.0.0.1.
	certificate = must(filepath.Abs("../../crates/thane-http/tests/tls/certificate.pem"))
	privateKey  = filepath.Join(filepath.Dir(certificate), "key.pem")
)

func TestMain(m *testing.M) {
	if os.Getenv("THANE_PROGRAM") == "" {
		fmt.Fprintln(os.Stderr, "Set THANE_PROGRAM to the path of the agent binary.")
		os.Exit(2)
	}
	program = must(filepath.Abs(os.Getenv("THANE_PROGRAM")))
	for _, variable := range os.Environ() {
		if name := regexp.MustCompile(`^(CONSUL|SERF|THANE)_\w+`).FindString(variable); name != "" {
			check(os.Unsetenv(name))
		}
	}
	directory := must(os.MkdirTemp("", "thane-"))
	defer os.RemoveAll(directory)
	agents = initCluster(directory, "a", "b", "c")
	a, b, c, dev = agents[0], agents[1], agents[2], newAgent("dev", directory, "-dev")
	for _, agent := range []*agent{dev, a, b, c} {
		agent.start()
		defer agent.kill()
	}
	m.Run()
}

// initCluster configures voters with identities, ACLs and HTTPS.
func initCluster(directory string, names ...string) (voters []*agent) {
	files, https := filepath.Join(directory, "prod"), filepath.Join(directory, "https.json")
	check(os.WriteFile(https, must(json.Marshal(map[string]string{"http_cert_file": certificate, "http_key_file": privateKey})), 0o600))
	var seeds []string
	for _, name := range names {
		voter := newAgent(name, directory, "-config-file="+files+"/"+name+".toml", "-config-file="+https, "-data-dir=data",
			"-retry-interval=1s", "-tag=role=role-"+name)
		voters, seeds = append(voters, voter), append(seeds, voter.gossip)
	}
	must(voters[0].run("init", "-voters="+strings.Join(names, ","), "-seeds="+strings.Join(seeds, ","), files))
	token := regexp.MustCompile(`THANE_TOKEN=(\w+)`).FindSubmatch(must(os.ReadFile(files + "/env")))[1]
	for _, voter := range voters {
		voter.token = string(token)
		voter.Client = voter.connect(voter.token)
	}
	return voters
}

// createToken returns a token that all these agents accept.
func createToken(name, rules string, agents ...*agent) string {
	policy := filepath.Join(agents[0].directory, "policy.hcl")
	check(os.WriteFile(policy, []byte(rules), 0o600))
	must(agents[0].run("acl", "policy", "set", name, policy))
	token := must(agents[0].run("acl", "token", "create", "-policy="+name, name))
	for _, agent := range agents {
		waitFor("the token", func() bool {
			members, _ := agent.connect(token).Members(ctx, thane.MemberFilter{})
			return len(members) > 0
		})
	}
	return token
}

// agent serves HTTPS if it has a token, and plain HTTP otherwise.
type agent struct {
	*thane.Client
	name, directory        string
	gossip, rpc, http, dns string
	token                  string
	flags                  []string
	process                *exec.Cmd
}

func newAgent(name, parent string, flags ...string) *agent {
	// An address that no other test uses keeps the ports free while the agent is down.
	random := rand.New(rand.NewSource(time.Now().UnixNano()))
	host := fmt.Sprintf("127.%d.%d.%d", 250+random.Intn(5), random.Intn(256), 1+random.Intn(254))
	n := &agent{name: name, directory: filepath.Join(parent, name), flags: flags}
	for _, address := range []*string{&n.gossip, &n.rpc, &n.http, &n.dns} {
		listener := must(net.Listen("tcp", host+":0"))
		defer listener.Close()
		*address = listener.Addr().String()
	}
	check(os.Mkdir(n.directory, 0o700))
	n.Client = n.connect("")
	return n
}

func (n *agent) url() string {
	if n.token == "" {
		return "http://" + n.http
	}
	return "https://" + n.http
}

func (n *agent) config(token string) thane.Config {
	config := thane.Config{Address: n.url(), Token: token, Logf: func(string, ...any) {}}
	if n.token != "" {
		config.TLS = &tls.Config{RootCAs: trusted(), ServerName: "localhost"}
	}
	return config
}

func trusted() *x509.CertPool {
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(must(os.ReadFile(certificate)))
	return pool
}

func (n *agent) connect(token string) *thane.Client { return must(thane.New(n.config(token))) }

// environment returns the environment of an application that uses this agent.
func (n *agent) environment(token string) []string {
	return append(os.Environ(), "THANE_HTTP_ADDR="+n.url(), "THANE_TOKEN="+token, "CONSUL_CACERT="+certificate,
		"CONSUL_TLS_SERVER_NAME=localhost")
}

// logged returns a client whose warnings arrive on a channel.
func (n *agent) logged() (*thane.Client, chan string) {
	lines := make(chan string, 1000)
	config := n.config(n.token)
	config.Logf = func(format string, args ...any) { lines <- fmt.Sprintf(format, args...) }
	return must(thane.New(config)), lines
}

func (n *agent) unix() string { return "unix://" + filepath.Join(n.directory, "http") }

func (n *agent) start() {
	log := must(os.Create(filepath.Join(n.directory, "log")))
	defer log.Close()
	flags := []string{"agent", "-ephemeral", "-node=" + n.name, "-bind=" + n.gossip, "-rpc-addr=" + n.rpc, "-dns-addr=" + n.dns,
		"-http-addr=" + strings.TrimPrefix(n.url(), "http://") + "," + n.unix()}
	n.process = exec.Command(program, append(flags, n.flags...)...)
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
	command.Env = []string{"THANE_RPC_ADDR=" + n.rpc, "THANE_TOKEN=" + n.token, "THANE_OPERATOR_KEY=" + n.directory + "/../prod/operator.key"}
	output, err := command.Output()
	return strings.TrimSpace(string(output)), err
}

// put writes a key as an operator would.
func (n *agent) put(key, value string) {
	waitFor("thane kv put", func() bool {
		_, err := n.run("kv", "put", key, value)
		return err == nil
	})
}

// settle waits until every agent serves both key spaces, and returns a leader that the cluster can afford to lose.
func settle() (leader *agent) {
	for _, agent := range []*agent{a, b, c, dev} {
		list(agent.Consistent, "")
		list(agent.Store, "")
	}
	waitFor("a leader with two followers", func() bool {
		var status struct {
			MayFail int `json:"may_fail"`
			Voters  []struct{ Member, State string }
		}
		output, err := a.run("voters", "-format=json")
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

// receiveUntil discards items until one meets the condition.
func receiveUntil[T any](t *testing.T, items <-chan T, condition func(T) bool) {
	t.Helper()
	for !condition(receive(t, items)) {
	}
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
