package thane

import (
	"context"
	"encoding/json"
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
	// streamInterval is the minimum time between two streams, in case a proxy ends each one immediately.
	streamInterval = time.Second
	// streamPause is the time without a stream after the agent has refused one but accepted a heartbeat.
	streamPause = 30 * time.Second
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
	// TTL is the time after which the instance becomes critical without a heartbeat: at least 1 s. It defaults to 10 s.
	TTL time.Duration `json:"-"`
}

// HealthCheck makes the agent probe an instance three times per TTL.
type HealthCheck struct {
	// HTTP is a URL that must return a 2xx status.
	HTTP string
	// TCP is a HOST:PORT that must accept connections.
	TCP string
}

// Registration is a registered instance. It sends heartbeats, and registers again if the agent has lost it.
type Registration struct {
	ID string

	client     *Client
	definition []byte
	ttl        time.Duration
	retry      backoff
	// stop ends the heartbeats after the current one, and abort interrupts that one.
	stop, abort context.CancelFunc
	stopped     chan struct{}

	// Until stopped is closed, only the heartbeats use the following fields.
	owner     string
	streamDue time.Time
	// streamEnded is nil while there is no stream.
	streamEnded <-chan struct{}
	closeStream context.CancelFunc

	mu             sync.Mutex
	err            error
	isDeregistered bool
}

// Register registers a healthy instance, and keeps it registered. It retries while the agent is unavailable. The context
// limits only that wait: the caller must deregister the instance.
//
// The instance becomes critical as soon as this process dies, or after its TTL if the process hangs or the agent is remote.
// The newest registration owns the ID.
func (s Services) Register(ctx context.Context, service Service) (*Registration, error) {
	return s.RegisterWithCheck(ctx, service, HealthCheck{})
}

// RegisterWithCheck is like [Services.Register], but the instance is healthy only while it also passes a check.
func (s Services) RegisterWithCheck(ctx context.Context, service Service, check HealthCheck) (*Registration, error) {
	if service.TTL == 0 {
		service.TTL = 10 * time.Second
	} else if service.TTL < ttlMin {
		return nil, invalid(fmt.Sprintf("the TTL is %v, but must be at least %v", service.TTL, ttlMin))
	}
	service.ID = firstSet(service.ID, fmt.Sprintf("%s:%d", service.Name, service.Port))
	id := "service:" + service.ID
	checks := []map[string]string{
		{"CheckID": id, "TTL": formatDuration(service.TTL), "Status": "passing", "DeregisterCriticalServiceAfter": removeAfter},
	}
	interval := formatDuration(service.TTL / 3)
	if check.HTTP != "" {
		checks = append(checks, map[string]string{"CheckID": id + ":http", "HTTP": check.HTTP, "Interval": interval})
	}
	if check.TCP != "" {
		checks = append(checks, map[string]string{"CheckID": id + ":tcp", "TCP": check.TCP, "Interval": interval})
	}
	definition, err := json.Marshal(struct {
		Service
		Checks []map[string]string
	}{service, checks})
	if err != nil {
		return nil, err
	}

	r := &Registration{ID: service.ID, client: s.client, definition: definition, ttl: service.TTL, stopped: make(chan struct{})}
	activity := fmt.Sprintf("the registration of %q", r.ID)
	r.retry = backoff{client: s.client, activity: activity, maximum: shorter(r.ttl/3, time.Second)}
	if err := r.start(ctx); err != nil {
		return nil, err
	}
	running, abort := context.WithCancel(context.Background())
	wanted, stop := context.WithCancel(running)
	r.abort = abort
	r.stop = stop
	go r.keepAlive(running, wanted)
	return r, nil
}

// Err returns the reason why the latest heartbeat failed, or nil if it succeeded.
func (r *Registration) Err() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.err
}

// Deregister removes the instance, unless a newer registration has taken over its ID. It waits up to 5 s for a pending
// heartbeat, and retries for up to 5 s. After an error, the instance becomes critical. Later calls do nothing.
func (r *Registration) Deregister(ctx context.Context) error {
	r.stop()
	// An interrupted heartbeat could arrive after the removal, and register the instance again.
	select {
	case <-r.stopped:
	case <-ctx.Done():
	case <-time.After(shorter(r.ttl, cleanUpMax)):
	}
	r.abort()
	<-r.stopped
	r.mu.Lock()
	isRepeated := r.isDeregistered
	r.isDeregistered = true
	r.mu.Unlock()
	if isRepeated {
		return nil
	}
	if r.closeStream != nil {
		defer r.closeStream()
	}
	return r.remove(ctx)
}

func (r *Registration) start(ctx context.Context) error {
	for {
		err := r.beat(ctx, silenceMax)
		if err == nil {
			return nil
		}
		if isTransient(err) {
			err = r.retry.wait(ctx, err)
		}
		if err != nil {
			// If this fails too, the TTL expires.
			_ = r.remove(context.Background())
			return err
		}
	}
}

func (r *Registration) keepAlive(ctx, wanted context.Context) {
	defer close(r.stopped)
	for err := error(nil); ; {
		delay := r.ttl / 3
		if err == nil {
			r.retry.reset()
		} else {
			// Even a denial can pass: an agent that has lost its disk learns the tokens again.
			delay = r.retry.next(err)
			r.streamDue = time.Time{}
		}
		select {
		case <-wanted.Done():
			return
		case <-r.streamEnded:
			r.streamEnded = nil
		case <-time.After(delay):
		}
		if err = r.beat(ctx, r.ttl); wanted.Err() != nil {
			return
		}
		r.mu.Lock()
		r.err = err
		r.mu.Unlock()
	}
}

// beat registers the instance or renews it, and opens a stream if there is none.
func (r *Registration) beat(ctx context.Context, timeout time.Duration) error {
	beat := request{method: http.MethodPut, path: "registrations", body: r.definition, timeout: timeout}
	if r.owner != "" {
		beat.query = url.Values{"owner": {r.owner}}
	}
	needsStream := r.streamEnded == nil && time.Now().After(r.streamDue)
	if needsStream && ctx.Err() == nil && r.openStream(ctx, beat) {
		return nil
	}

	var granted struct{ Owner string }
	if err := r.client.call(ctx, beat, &granted); err != nil {
		return err
	}
	r.owner = granted.Owner
	if needsStream {
		r.streamDue = time.Now().Add(streamPause)
	}
	return nil
}

// openStream sends a heartbeat that stays open, and reports whether it succeeded. The context limits only the opening.
func (r *Registration) openStream(ctx context.Context, beat request) bool {
	streaming, cancel := context.WithCancel(context.Background())
	owners := make(chan string, 1)
	go func() {
		defer cancel()
		events, err := r.client.openStream(streaming, beat)
		if err != nil {
			return
		}
		defer events.close()
		var granted struct{ Owner string }
		if err = events.next(&granted); err == nil {
			owners <- granted.Owner
		}
		for err == nil {
			err = events.next(new(struct{}))
		}
	}()

	select {
	case r.owner = <-owners:
		r.streamDue = time.Now().Add(streamInterval)
		r.streamEnded = streaming.Done()
		r.closeStream = cancel
		return true
	case <-streaming.Done():
	case <-ctx.Done():
	case <-time.After(r.ttl / 3):
	}
	cancel()
	return false
}

func (r *Registration) remove(ctx context.Context) error {
	if r.owner == "" {
		return nil
	}
	removal := request{method: http.MethodDelete, path: "registrations/" + url.PathEscape(r.ID), query: url.Values{"owner": {r.owner}}}
	return r.client.cleanUp(ctx, fmt.Sprintf("the deregistration of %q", r.ID), removal, r.ttl)
}
