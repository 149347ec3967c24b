//go:build linux

package thane_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
)

// fromManual returns the submatches of a pattern in the manual.
func fromManual(t *testing.T, pattern string) []string {
	found := regexp.MustCompile(pattern).FindStringSubmatch(string(must(os.ReadFile("../../docs/how-to/clients.md"))))
	if found == nil {
		t.Fatalf("the manual does not match %q", pattern)
	}
	return found[1:]
}

func outputOf(t *testing.T, command *exec.Cmd, directory string, environment []string) string {
	var stderr strings.Builder
	command.Dir, command.Env, command.Stderr = directory, environment, &stderr
	output, err := command.Output()
	if err != nil {
		t.Fatalf("%v: %s", err, &stderr)
	}
	return string(output)
}

// The example is built as a user would build it: in a module outside the repository.
func TestTheExampleOfTheManualRuns(t *testing.T) {
	example := fromManual(t, "(?s)```sh\n(go mod edit [^\n]*)\n```\n\n```go\n(.*?)```\n\n```text\n(.*?)```")
	directory := t.TempDir()
	module := filepath.Join(directory, "app")
	check(os.Mkdir(module, 0o700))
	check(os.Symlink(must(filepath.Abs("../..")), filepath.Join(directory, "thane")))
	check(os.WriteFile(filepath.Join(module, "main.go"), []byte(example[1]), 0o600))
	outputOf(t, exec.Command("sh", "-ec", "go mod init app; "+example[0]+"; go build"), module, append(os.Environ(), "GOPROXY=off"))
	settle()
	for _, agent := range []*agent{dev, a} {
		equal(t, outputOf(t, exec.Command(filepath.Join(module, "app")), agent.directory, agent.environment(agent.token)), example[2])
	}
}

func TestPeersKeepWorkingWhileAgentsAreKilled(t *testing.T) {
	directory := t.TempDir()
	outputOf(t, exec.Command("go", "build", "-buildvcs=false", "-o", directory, "./examples/peer"), ".", nil)
	settle()
	token := createToken("peer", fromManual(t, "(?s)```hcl\n(.*?)```")[0], agents...)
	// A single file keeps the order of all lines.
	file := must(os.OpenFile(filepath.Join(directory, "output"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600))
	defer file.Close()
	output := func() string { return string(must(os.ReadFile(file.Name()))) }
	t.Cleanup(func() { t.Log(output()) })
	all := map[string]*agent{"8001": a, "8002": b, "8003": c}
	var peers []*exec.Cmd
	for port, agent := range all {
		peer := exec.Command(filepath.Join(directory, "peer"), port)
		peer.Env, peer.Stdout, peer.Stderr = agent.environment(token), file, file
		peer.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		check(peer.Start())
		defer peer.Process.Kill()
		peers = append(peers, peer)
	}

	// agree waits until all peers but one see each other, a new color and the same leader, which it returns.
	agree := func(except, color string) (leader string) {
		var ports []string
		for port := range all {
			if port != except {
				ports = append(ports, port)
			}
		}
		all[ports[0]].put("config/color", color)
		waitFor("the peers to agree on "+color, func() bool {
			latest := map[string]string{}
			for _, line := range strings.Split(output(), "\n") {
				subject, state, _ := strings.Cut(line, ": ")
				latest[subject] = state
			}
			leader = latest[ports[0]+" leader"]
			isAgreed := leader != except && latest[leader+" role"] == "leader"
			for _, port := range ports {
				view := []any{latest[port+" peers"], latest[port+" color"], latest[port+" leader"]}
				isAgreed = isAgreed && fmt.Sprint(view) == fmt.Sprint([]any{len(ports), color, leader})
			}
			return isAgreed
		})
		return leader
	}
	leader := agree("", "red")
	settle()
	all[leader].whileKilled(func() { agree(leader, "green") })
	agree("", "yellow")
	a.whileKilled(func() { b.whileKilled(func() { c.whileKilled(func() {}) }) })
	agree("", "white")
	roles := strings.Join(regexp.MustCompile(`role: \w+`).FindAllString(output(), -1), " ")
	equal(t, strings.Contains(roles, "role: leader role: leader"), false)

	for _, peer := range peers {
		check(peer.Process.Signal(syscall.SIGTERM))
	}
	for _, peer := range peers {
		check(peer.Wait())
	}
	for _, agent := range agents {
		waitFor("the deregistrations to arrive", func() bool { return !strings.Contains(must(agent.run("checks")), "peer:") })
	}
}
