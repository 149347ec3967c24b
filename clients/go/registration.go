package thane

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"sync"
	"time"
)

const (
	ttlMin = time.Second
	// removeAfter is the time after which the agent removes the critical instance of a process that did not deregister.
	removeAfter = "10m"
)

// Service describes an instance to register. Only the name is required.
type Service struct {
	Name string
	// ID identifies the instance among the services of its agent. It defaults to NAME:PORT.
	ID string
	// Address defaults to the member's address.
	Address string
	Port    int
	Tags    []string
	Meta    map[string]string
	// TTL is the time after which the instance becomes critical if this process dies: at least 1 s. It defaults to 10 s.
	TTL time.Duration `json:"-"`
}

// Registration is a registered instance. It sends heartbeats, and registers again if the agent has lost it.
type Registration struct {
	ID string

	client     *Client
	definition []byte
	ttl        time.Duration
	retry      backoff
	stop       context.CancelFunc
	stopped    chan struct{}

	mu             sync.Mutex
	err            error
	isDeregistered bool
}

// Register registers a healthy instance, and keeps it registered. It retries while the agent is unavailable. The context
// limits only that wait: the caller must deregister the instance.
func (s Services) Register(ctx context.Context, service Service) (*Registration, error) {
	if service.TTL == 0 {
		service.TTL = 10 * time.Second
	} else if service.TTL < ttlMin {
		return nil, invalid(fmt.Sprintf("the TTL is %v, but must be at least %v", service.TTL, ttlMin))
	}
	service.ID = firstSet(service.ID, fmt.Sprintf("%s:%d", service.Name, service.Port))
	type check struct{ TTL, Status, DeregisterCriticalServiceAfter string }
	definition, err := json.Marshal(struct {
		Service
		Check check
	}{service, check{formatDuration(service.TTL), "passing", removeAfter}})
	if err != nil {
		return nil, err
	}

	r := &Registration{ID: service.ID, client: s.client, definition: definition, ttl: service.TTL, stopped: make(chan struct{})}
	activity := fmt.Sprintf("the registration of %q", r.ID)
	r.retry = backoff{client: s.client, activity: activity, maximum: shorter(r.ttl/3, reconnectDelayMax)}
	if err := r.start(ctx); err != nil {
		return nil, err
	}
	running, stop := context.WithCancel(context.Background())
	r.stop = stop
	go r.keepAlive(running)
	return r, nil
}

// Err returns the reason why the latest heartbeat failed, or nil if it succeeded.
func (r *Registration) Err() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.err
}

// Deregister removes the instance. It retries for up to 5 s. After an error, the instance becomes critical when its TTL
// expires. Later calls do nothing.
func (r *Registration) Deregister(ctx context.Context) error {
	r.stop()
	<-r.stopped
	r.mu.Lock()
	isRepeated := r.isDeregistered
	r.isDeregistered = true
	r.mu.Unlock()
	if isRepeated {
		return nil
	}
	return r.remove(ctx)
}

func (r *Registration) start(ctx context.Context) error {
	// Unless a request may have taken effect, the ID may belong to another process.
	isInDoubt := false
	for {
		err := r.register(ctx)
		if err == nil {
			return nil
		}
		isInDoubt = isInDoubt || errors.Is(err, ErrInDoubt)
		if isTransient(err) {
			err = r.retry.wait(ctx, err)
		}
		if err != nil {
			if isInDoubt {
				// If this fails too, the TTL expires.
				_ = r.remove(context.Background())
			}
			return err
		}
	}
}

func (r *Registration) keepAlive(ctx context.Context) {
	defer close(r.stopped)
	for err := error(nil); ; {
		delay := r.ttl / 3
		if err == nil {
			r.retry.reset()
		} else {
			// Even a denial can pass: an agent that has lost its disk learns the tokens again.
			delay = r.retry.next(err)
		}
		if sleep(ctx, delay) != nil {
			return
		}
		if err = r.beat(ctx); ctx.Err() != nil {
			return
		}
		r.mu.Lock()
		r.err = err
		r.mu.Unlock()
	}
}

func (r *Registration) beat(ctx context.Context) error {
	path := "/v1/agent/check/pass/service:" + url.PathEscape(r.ID)
	err := r.client.call(ctx, request{method: http.MethodPut, path: path, timeout: r.ttl}, nil)
	if errors.Is(err, ErrNotFound) {
		r.client.logf("thane: the agent has lost the service %q; registering it again", r.ID)
		return r.register(ctx)
	}
	return err
}

func (r *Registration) register(ctx context.Context) error {
	return r.client.call(ctx, request{
		method:  http.MethodPut,
		path:    "/v1/agent/service/register",
		query:   url.Values{"replace-existing-checks": {"true"}},
		body:    r.definition,
		timeout: silenceMax,
	}, nil)
}

func (r *Registration) remove(ctx context.Context) error {
	removal := request{method: http.MethodPut, path: "/v1/agent/service/deregister/" + url.PathEscape(r.ID)}
	return r.client.cleanUp(ctx, fmt.Sprintf("the deregistration of %q", r.ID), removal, r.ttl)
}
