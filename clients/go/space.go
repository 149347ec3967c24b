package thane

import (
	"context"
	"errors"
	"net/http"
	"sync/atomic"
)

// space selects a key space. For the store and the consistent keys, it is also their route.
type space string

const (
	storeSpace      space = "kv"
	consistentSpace space = "consistent"
	agentSpace      space = "agent"
	deprecatedSpace space = "deprecated"
)

// keySetting is the agent's kv setting, which is read once.
type keySetting struct {
	space atomic.Value
	// isChecked is set once Client.KV has warned, or has no reason to.
	isChecked atomic.Bool
}

func (k Keys) route(ctx context.Context) (string, error) {
	switch k.space {
	case agentSpace:
		chosen, err := k.client.agentSpace(ctx)
		return string(chosen), err
	case deprecatedSpace:
		k.client.checkStore(ctx)
		return string(storeSpace), nil
	default:
		return string(k.space), nil
	}
}

// checkStore warns once if the agent uses the consistent keys. The warning must not make a request fail.
func (c *Client) checkStore(ctx context.Context) {
	if c.setting.isChecked.Swap(true) {
		return
	}
	chosen, err := c.agentSpace(ctx)
	if errors.Is(err, ErrUnavailable) {
		c.setting.isChecked.Store(false)
	} else if chosen == consistentSpace {
		c.logf("thane: Client.KV is deprecated: it uses the store, but 'thane kv' uses the consistent keys on this agent. " +
			"Use Client.Keys to see the same keys, or Client.Store to stay with the store.")
	}
}

func (c *Client) agentSpace(ctx context.Context) (space, error) {
	if known, ok := c.setting.space.Load().(space); ok {
		return known, nil
	}
	chosen, err := c.readSetting(ctx)
	if err == nil {
		c.setting.space.Store(chosen)
	}
	return chosen, err
}

func (c *Client) readSetting(ctx context.Context) (space, error) {
	var spaces struct{ Default string }
	err := c.call(ctx, request{method: http.MethodGet, path: "key-spaces", timeout: silenceMax}, &spaces)
	var failure *Error
	switch {
	case errors.As(err, &failure) && failure.Kind == "invalid": // The kind of a 404 for an unknown route.
		return c.inferSetting(ctx)
	case err != nil:
		return "", err
	case spaces.Default == "store":
		return storeSpace, nil
	default:
		return consistentSpace, nil
	}
}

// inferSetting is the fallback for agents without the key-spaces route, such as 0.1.1.
func (c *Client) inferSetting(ctx context.Context) (space, error) {
	// Consul's sessions exist only if /v1/kv has the consistent keys. This request needs no permission and no quorum.
	err := c.call(ctx, request{method: http.MethodGet, path: "/v1/session/info/", timeout: silenceMax}, nil)
	var failure *Error
	if errors.As(err, &failure) && failure.Kind == "disabled" {
		return storeSpace, nil
	} else if err != nil && !errors.Is(err, ErrNotFound) {
		return "", err
	}

	// http_kv, which -dev sets, has the same effect but leaves "thane kv" on the store. Only the web UI's stream tells the
	// two apart. If it is denied, assume kv, which "thane init" writes.
	var state struct {
		Agent struct {
			KeySpace string `json:"key_space"`
		}
	}
	events, err := c.stream(ctx, "ui/events", nil)
	if err == nil {
		defer events.close()
		err = events.next(&state)
	}
	switch {
	case errors.Is(err, ErrUnavailable):
		return "", err
	case state.Agent.KeySpace == "store":
		return storeSpace, nil
	default:
		return consistentSpace, nil
	}
}
