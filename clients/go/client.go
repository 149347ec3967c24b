// Package thane is a client for Thane's HTTP API: members, keys, topics, and fair locks with fencing tokens.
//
// Watches, subscriptions and locks retry with backoff. Every other method sends one request, which lasts until the agent
// responds or the context ends. A failed write had no effect, unless its error matches [ErrInDoubt].
package thane

import (
	"context"
	"log"
	"net/http"
	"net/url"
	"os"
	"strings"
)

// Config holds the settings of a [Client]. The zero value reads them from the environment.
type Config struct {
	// Address is HOST:PORT, https://HOST:PORT or unix:///PATH. It defaults to $THANE_HTTP_ADDR, $CONSUL_HTTP_ADDR or
	// 127.0.0.1:8500.
	Address string
	// Token defaults to $THANE_TOKEN or $CONSUL_HTTP_TOKEN.
	Token string
	// Logf receives warnings about retries, gaps and lost locks. It defaults to [log.Printf].
	Logf func(format string, args ...any)
}

// Client talks to one agent. It is safe for concurrent use.
type Client struct {
	// KV is the eventually consistent store.
	KV Keys
	// Consistent holds the strongly consistent keys, which require voters.
	Consistent Keys

	http  *http.Client
	base  string
	token string
	logf  func(format string, args ...any)
}

// New creates a client. It does not contact the agent.
func New(config Config) (*Client, error) {
	address := firstSet(config.Address, os.Getenv("THANE_HTTP_ADDR"), os.Getenv("CONSUL_HTTP_ADDR"), "127.0.0.1:8500")
	httpClient, base, err := newHTTPClient(address)
	if err != nil {
		return nil, err
	}
	token := strings.TrimSpace(firstSet(config.Token, os.Getenv("THANE_TOKEN"), os.Getenv("CONSUL_HTTP_TOKEN")))
	c := &Client{http: httpClient, base: base, token: token, logf: config.Logf}
	if c.logf == nil {
		c.logf = log.Printf
	}
	c.KV, c.Consistent = Keys{c, storeSpace}, Keys{c, consistentSpace}
	return c, nil
}

// Member is a member of the cluster.
type Member struct {
	Name string
	// Addr is the gossip address, as HOST:PORT.
	Addr string
	// Status is "alive", "leaving", "left" or "failed".
	Status string
	Tags   map[string]string
	// Unreachable is true while the member's observers get no response from it. Its status is still "alive".
	Unreachable bool
}

// MemberFilter selects members by regular expressions. The zero value selects all members.
type MemberFilter struct {
	Name   string
	Status string
	Tags   map[string]string
}

// Members lists the members that match a filter.
func (c *Client) Members(ctx context.Context, filter MemberFilter) ([]Member, error) {
	query := url.Values{"name": {filter.Name}, "status": {filter.Status}}
	for key, pattern := range filter.Tags {
		query.Add("tag", key+"="+pattern)
	}
	var result struct{ Members []Member }
	err := c.call(ctx, request{method: http.MethodGet, path: "members", query: query}, &result)
	return result.Members, err
}

func firstSet(values ...string) string {
	for _, value := range values {
		if value != "" {
			return value
		}
	}
	return ""
}
