package thane

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"sort"
	"sync/atomic"
	"time"
)

// warningInterval is the minimum time between two warnings about hidden instances.
const warningInterval = time.Minute

// Services registers and finds services.
type Services struct {
	client    *Client
	hasWarned *atomic.Bool
}

// Instance is a healthy instance of a service.
type Instance struct {
	Name string
	// ID identifies the instance among the services of its member.
	ID     string
	Member string
	// Address is the address that the instance registered, or else its member's address.
	Address string
	Port    int
	Tags    []string
	Meta    map[string]string
}

// Lookup lists the instances that pass all their checks and have all these tags, sorted by member and ID.
// It fails with [ErrDenied] if the token may read none of them, and logs a warning if it may read only some.
func (s Services) Lookup(ctx context.Context, name string, tags ...string) ([]Instance, error) {
	instances, _, err := s.query(ctx, name, tags, "", true)
	return instances, err
}

// Watch calls handle with the result of [Services.Lookup], now and after each change. It returns like [Keys.Watch].
func (s Services) Watch(ctx context.Context, name string, handle func([]Instance) error, tags ...string) error {
	subject := fmt.Sprintf("the service %q", name)
	isFirst := true
	return watch(ctx, s.client, subject, distinct(handle), func(retry *backoff, emit func([]Instance) error) error {
		for index := ""; ; {
			poll, cancel := context.WithTimeout(ctx, silenceMax)
			instances, next, err := s.query(poll, name, tags, index, isFirst)
			cancel()
			if err != nil {
				return err
			}
			isFirst = false
			retry.reset()
			if err := emit(instances); err != nil {
				return err
			}
			index = next
		}
	})
}

// query returns the instances and their index. Given an index, it waits until they differ from the ones that had it.
func (s Services) query(ctx context.Context, name string, tags []string, index string, isFirst bool) ([]Instance, string, error) {
	query := url.Values{"passing": {"true"}, "tag": tags}
	if index != "" {
		query.Set("index", index)
		query.Set("wait", formatDuration(longPoll))
	}
	var entries []struct {
		Node    struct{ Node, Address string }
		Service struct {
			Service, ID, Address string
			Port                 int
			Tags                 []string
			Meta                 map[string]string
		}
	}
	path := "/v1/health/service/" + url.PathEscape(name)
	header, err := s.client.exchange(ctx, request{method: http.MethodGet, path: path, query: query}, &entries)
	if err != nil {
		return nil, "", err
	}
	if header.Get("X-Consul-Results-Filtered-By-ACLs") == "true" {
		problem := fmt.Sprintf("instances of %q are hidden: the token needs read access to the service and their nodes", name)
		// A running watch must outlast a restart of the only instances that it can see.
		if isFirst && len(entries) == 0 {
			return nil, "", &Error{Kind: "denied", Message: "all " + problem, class: ErrDenied}
		}
		if !s.hasWarned.Swap(true) {
			s.client.logf("thane: some %s", problem)
			time.AfterFunc(warningInterval, func() { s.hasWarned.Store(false) })
		}
	}

	instances := make([]Instance, len(entries))
	for i, entry := range entries {
		instances[i] = Instance{
			Name:    entry.Service.Service,
			ID:      entry.Service.ID,
			Member:  entry.Node.Node,
			Address: firstSet(entry.Service.Address, entry.Node.Address),
			Port:    entry.Service.Port,
			Tags:    entry.Service.Tags,
			Meta:    entry.Service.Meta,
		}
	}
	sort.Slice(instances, func(i, j int) bool {
		a, b := instances[i], instances[j]
		return a.Member < b.Member || a.Member == b.Member && a.ID < b.ID
	})
	return instances, header.Get("X-Consul-Index"), nil
}
