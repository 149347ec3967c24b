// Package thane is a client for Thane's HTTP API: services, members, keys, topics, and fair locks with fencing tokens.
//
// Watches, subscriptions, locks and registrations retry with backoff. Every other method tries once, and lasts until the
// agent responds or the context ends. A failed write had no effect, unless its error matches [ErrInDoubt].
package thane

import (
	"fmt"
	"log"
	"net/http"
	"sync/atomic"
)

// Client talks to one agent. It is safe for concurrent use.
type Client struct {
	// Keys holds the keys that "thane kv" uses: Store or Consistent, depending on the agent's kv setting.
	Keys Keys
	// Store is the eventually consistent store.
	Store Keys
	// Consistent holds the strongly consistent keys, which require voters.
	Consistent Keys
	// Services registers and finds services.
	Services Services

	http    *http.Client
	base    string
	token   string
	logf    func(format string, args ...any)
	setting *keySetting

	publishers *publishers
}

// New creates a client. It does not contact the agent.
func New(config Config) (*Client, error) {
	c := &Client{logf: config.Logf, setting: new(keySetting), publishers: &publishers{byTopic: map[string]*publisher{}}}
	var err error
	if c.http, c.base, err = newHTTPClient(config); err != nil {
		return nil, fmt.Errorf("thane: %w", err)
	}
	if c.token, err = config.token(); err != nil {
		return nil, fmt.Errorf("thane: %w", err)
	}
	if c.logf == nil {
		c.logf = log.Printf
	}
	c.Keys = Keys{c, agentSpace}
	c.Store = Keys{c, storeSpace}
	c.Consistent = Keys{c, consistentSpace}
	c.Services = Services{c, new(atomic.Bool)}
	return c, nil
}
