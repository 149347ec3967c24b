//go:build linux

package thane_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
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

func TestTheNewestRegistrationOwnsTheID(t *testing.T) {
	register := func(tag string) *thane.Registration {
		return must(dev.Services.Register(ctx, thane.Service{Name: "owned", Tags: []string{tag}, TTL: longLease}))
	}
	old := register("old")
	current := register("new")
	check(old.Deregister(ctx))
	check(register("rolled-back").Deregister(ctx))
	equal(t, lookup(dev, "owned")[0].Tags, []string{"new"})
	check(current.Deregister(ctx))
	equal(t, len(lookup(dev, "owned")), 0)
}

// refusing returns a proxy for the -dev agent, and its client. It responds with a status to the requests that match.
func refusing(t *testing.T, status int, matches func(*http.Request) bool) (*httptest.Server, *thane.Client) {
	proxy := httputil.NewSingleHostReverseProxy(must(url.Parse(dev.url())))
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if matches(r) {
			w.WriteHeader(status)
		} else {
			proxy.ServeHTTP(w, r)
		}
	}))
	t.Cleanup(server.Close)
	return server, must(thane.New(thane.Config{Address: server.URL}))
}

func TestAnInstanceIsCriticalWhileItsStreamIsClosed(t *testing.T) {
	var isCut atomic.Bool
	proxy, client := refusing(t, http.StatusBadGateway, func(r *http.Request) bool {
		// Without this header, the agent takes the proxy for the process.
		r.Header.Del("X-Thane-Client-Addr")
		return isCut.Load()
	})
	registration := must(client.Services.Register(ctx, thane.Service{Name: "cut", TTL: longLease}))
	defer registration.Deregister(ctx)
	for round := 0; round < 2; round++ {
		isCut.Store(true)
		proxy.CloseClientConnections()
		waitFor("no instance", func() bool { return registration.Err() != nil && len(lookup(dev, "cut")) == 0 })
		isCut.Store(false)
		waitFor("the instance", func() bool { return registration.Err() == nil && len(lookup(dev, "cut")) == 1 })
	}
}

func TestAnInstanceOutlastsItsProxy(t *testing.T) {
	var isCut atomic.Bool
	var retries atomic.Int32
	proxy, client := refusing(t, http.StatusBadGateway, func(*http.Request) bool { return isCut.Load() && retries.Add(1) > 0 })
	registration := must(client.Services.Register(ctx, thane.Service{Name: "proxied", TTL: longLease}))
	defer registration.Deregister(ctx)
	isCut.Store(true)
	defer isCut.Store(false)
	proxy.CloseClientConnections()
	waitFor("several retries", func() bool { return retries.Load() >= 3 })
	equal(t, len(lookup(dev, "proxied")), 1)
}

func TestARegistrationWorksWithoutStreams(t *testing.T) {
	_, client := refusing(t, http.StatusServiceUnavailable, func(r *http.Request) bool { return r.Header.Get("Accept") == "text/event-stream" })
	registration := must(client.Services.Register(ctx, thane.Service{Name: "plain", TTL: time.Second}))
	must(dev.run("services", "deregister", registration.ID))
	waitFor("a heartbeat", func() bool { return len(lookup(dev, "plain")) == 1 })
	check(registration.Deregister(ctx))
	equal(t, len(lookup(dev, "plain")), 0)
}

func TestAnInstanceMustPassItsProbes(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	for port, probe := range []thane.HealthCheck{{HTTP: server.URL}, {TCP: server.Listener.Addr().String()}} {
		service := thane.Service{Name: "probed", Port: port, TTL: 3 * time.Second}
		defer must(dev.Services.RegisterWithCheck(ctx, service, probe)).Deregister(ctx)
	}
	waitFor("passing probes", func() bool { return len(lookup(dev, "probed")) == 2 })
	server.Close()
	waitFor("failed probes", func() bool { return len(lookup(dev, "probed")) == 0 })
}

func TestHiddenInstancesAreReported(t *testing.T) {
	settle()
	config := a.config(createToken("hidden", `node "a" { policy = "read" }`+"\n"+`service "hidden" { policy = "read" }`, a))
	warnings := 0
	config.Logf = func(string, ...any) { warnings++ }
	services := must(thane.New(config)).Services
	defer must(b.Services.Register(ctx, thane.Service{Name: "hidden"})).Deregister(ctx)
	waitFor("the instance", func() bool { return len(lookup(a, "hidden")) == 1 })
	for _, name := range []string{"hidden", "other"} {
		_, err := services.Lookup(ctx, name)
		failsWith(t, err, thane.ErrDenied)
	}

	defer must(a.Services.Register(ctx, thane.Service{Name: "hidden"})).Deregister(ctx)
	must(services.Lookup(ctx, "hidden"))
	equal(t, len(must(services.Lookup(ctx, "hidden"))), 1)
	equal(t, warnings, 1)
}
