package thane

import (
	"context"
	"net/http"
	"sync/atomic"
)

// space selects a key space. For the store and the consistent keys, it is also their route.
type space string

const (
	storeSpace      space = "kv"
	consistentSpace space = "consistent"
	agentSpace      space = "agent"
)

// keySetting is the agent's kv setting, which is read once.
type keySetting struct {
	space atomic.Value
}

func (k Keys) route(ctx context.Context) (string, error) {
	if k.space != agentSpace {
		return string(k.space), nil
	}
	chosen, err := k.client.agentSpace(ctx)
	return string(chosen), err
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
	switch {
	case err != nil:
		return "", err
	case spaces.Default == "store":
		return storeSpace, nil
	default:
		return consistentSpace, nil
	}
}
