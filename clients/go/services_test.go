//go:build linux

package thane_test

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"thane"
)

func watchService(t *testing.T, n *agent, name string, tags ...string) <-chan []thane.Instance {
	lists, _ := follow(t, func(ctx context.Context, handle func([]thane.Instance) error) error {
		return n.Services.Watch(ctx, name, handle, tags...)
	})
	return lists
}

func lookup(n *agent, name string) []thane.Instance {
	return must(retryValue(func() ([]thane.Instance, error) { return n.Services.Lookup(ctx, name) }))
}

func TestInstancesAreFoundUntilTheyAreDeregistered(t *testing.T) {
	settle()
	tags, meta := []string{"v1", "eu"}, map[string]string{"k": "v"}
	for near, far := range map[*agent]*agent{dev: dev, a: b} {
		lists := watchService(t, near, "db", tags...)
		equal(t, len(receive(t, lists)), 0)
		tagged := must(far.Services.Register(ctx, thane.Service{Name: "db", Port: 1, Tags: tags, Meta: meta, TTL: longLease}))
		other := must(far.Services.Register(ctx, thane.Service{Name: "db", ID: "a/b c", Address: "db.test", Tags: tags[:1], TTL: longLease}))
		host, _, _ := strings.Cut(far.http, ":")
		equal(t, receive(t, lists), []thane.Instance{{Name: "db", ID: "db:1", Member: far.name, Address: host, Port: 1, Tags: tags, Meta: meta}})
		waitFor("both instances", func() bool { return len(lookup(near, "db")) == 2 })
		equal(t, lookup(near, "db")[0].Address, "db.test")

		check(other.Deregister(ctx))
		check(tagged.Deregister(ctx))
		equal(t, len(receive(t, lists)), 0)
		waitFor("no instances", func() bool { return len(lookup(near, "db")) == 0 })
	}
	for _, invalid := range []thane.Service{{}, {Name: "db", TTL: 10}} {
		if _, err := a.Services.Register(ctx, invalid); err == nil {
			t.Errorf("%+v was accepted", invalid)
		}
	}
}

func TestARegistrationWaitsForItsAgentAndReturnsAfterARestart(t *testing.T) {
	forgetful := newAgent("forgetful", t.TempDir())
	service := thane.Service{Name: "web", TTL: time.Second}
	impatient, cancel := context.WithTimeout(ctx, time.Second/10)
	defer cancel()
	_, err := forgetful.Services.Register(impatient, service)
	failsWith(t, err, context.DeadlineExceeded)

	registered := make(chan *thane.Registration, 1)
	go func() { registered <- must(forgetful.Services.Register(ctx, service)) }()
	forgetful.start()
	defer forgetful.kill()
	registration := receive(t, registered)
	forgetful.whileKilled(func() { waitFor("a failed heartbeat", func() bool { return registration.Err() != nil }) })
	waitFor("the instance", func() bool { return registration.Err() == nil && len(lookup(forgetful, "web")) == 1 })

	// This instance has the same TTL and starts later, but has no heartbeats.
	file := filepath.Join(t.TempDir(), "silent.json")
	check(os.WriteFile(file, []byte(`{"service": {"name": "web", "check": {"ttl": "1s", "status": "passing"}}}`), 0o600))
	must(forgetful.run("services", "register", file))
	waitFor("the TTL", func() bool {
		instances := lookup(forgetful, "web")
		return len(instances) == 1 && instances[0].ID == registration.ID
	})
	check(registration.Deregister(ctx))
}
