package thane

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"time"
)

// LockOptions holds the optional settings of a lock.
type LockOptions struct {
	// Lease is how long the lock stays taken if this process dies: 2 s to 48 h. It defaults to 15 s.
	Lease time.Duration
	// Value describes the holder to other clients. It defaults to the process ID and the hostname.
	Value string
}

// Lock is a lock that this process has acquired. It renews itself until it is released or lost.
type Lock struct {
	Name string
	// Fence is the fencing token. Every later holder has a higher one.
	Fence uint64

	session *session
}

// Lock waits in the queue for a lock, and acquires it. The context limits only the wait: the caller must release the lock.
// If the context ends first, Lock takes up to 5 s more to leave the queue.
func (c *Client) Lock(ctx context.Context, name string, options LockOptions) (*Lock, error) {
	// A waiter keeps its place for 2 s between requests.
	retry := &backoff{client: c, activity: fmt.Sprintf("the request for the lock %q", name), maximum: time.Second}
	for {
		lock, err := c.lock(ctx, name, options, retry)
		if !isTransient(err) {
			return lock, err
		}
		if err := retry.wait(ctx, err); err != nil {
			return nil, err
		}
	}
}

// TryLock is like [Client.Lock], but tries once, and fails with [ErrConflict] if the lock is held.
func (c *Client) TryLock(ctx context.Context, name string, options LockOptions) (*Lock, error) {
	return c.lock(ctx, name, options, nil)
}

// lock acquires a lock with a new session. Without a backoff, it does not wait.
func (c *Client) lock(ctx context.Context, name string, options LockOptions, retry *backoff) (*Lock, error) {
	if options.Lease == 0 {
		options.Lease = 15 * time.Second
	}
	if options.Value == "" {
		host, _ := os.Hostname()
		options.Value = fmt.Sprintf("process %d on %s", os.Getpid(), host)
	}
	s, err := c.openSession(ctx, name, options.Lease)
	if err != nil {
		return nil, err
	}
	if err := s.acquire(ctx, options.Value, retry); err != nil {
		// An interrupted request may have acquired the lock. If the session cannot be ended, it expires.
		_ = s.close(context.Background())
		return nil, err
	}
	return &Lock{Name: name, Fence: s.heldFence(), session: s}, nil
}

// Transact is like [Client.Transact] with up to 63 edits, but fails with [ErrConflict] unless this lock is still held.
func (l *Lock) Transact(ctx context.Context, edits ...Edit) (map[string]string, error) {
	guard := Edit{action: "check-lock", key: l.Name, session: l.session.id}
	return l.session.client.Transact(ctx, append([]Edit{guard}, edits...)...)
}

// Context returns a context that is canceled when the lock is lost or released. If renewal fails, a third of the lease
// remains to stop work.
func (l *Lock) Context() context.Context { return l.session.ctx }

// Err returns nil while the lock is held. Afterward, it returns an error that matches [ErrLockLost] and gives the reason.
func (l *Lock) Err() error {
	if reason := l.session.lost(); reason != nil {
		return fmt.Errorf("%w: %v", ErrLockLost, reason)
	}
	return nil
}

// Release releases the lock, and returns [ErrLockLost] if it was no longer held. It retries for up to 5 s. After any other
// error, the voters release the lock when its lease expires. Do not pass the lock's own context, which Release cancels.
func (l *Lock) Release(ctx context.Context) error {
	lost := l.Err()
	if err := l.session.close(ctx); lost == nil {
		return err
	}
	return lost
}

// Holder is the holder of a lock.
type Holder struct {
	Session string
	Fence   uint64
	// Value is the holder's LockOptions.Value.
	Value string
}

// Holder returns the holder of a lock. It fails with [ErrNotFound] if the lock is free.
func (c *Client) Holder(ctx context.Context, name string) (Holder, error) {
	var document lockDocument
	err := c.call(ctx, request{method: http.MethodGet, path: lockPath(name)}, &document)
	return document.holder(), err
}

// WatchHolder calls handle with the holder of a lock, now and after each change. While the lock is free, the holder is the
// zero value. WatchHolder returns like [Keys.Watch].
func (c *Client) WatchHolder(ctx context.Context, name string, handle func(Holder) error) error {
	return watch(ctx, c, fmt.Sprintf("the lock %q", name), distinct(handle), func(retry *backoff, emit func(Holder) error) error {
		events, err := c.stream(ctx, lockPath(name), nil)
		if err != nil {
			return err
		}
		defer events.close()
		var holder Holder
		for isComplete := false; ; {
			var document lockDocument
			if err := events.next(&document); err != nil {
				return err
			}
			if document.Complete {
				isComplete = true
				retry.reset()
			} else if document.Name != "" {
				holder = document.holder()
			}
			if isComplete {
				if err := emit(holder); err != nil {
					return err
				}
			}
		}
	})
}

// lockDocument is the JSON form of a lock, or of a marker in a stream. A released lock has only its name.
type lockDocument struct {
	Name, Session string
	Fence         uint64
	Value         struct{ Base64 []byte }
	Complete      bool
}

func (d lockDocument) holder() Holder { return Holder{d.Session, d.Fence, string(d.Value.Base64)} }

func lockPath(name string) string { return "locks/" + url.PathEscape(name) }

// acquire waits until the session holds its lock. A transient error means that the caller needs a new session.
func (s *session) acquire(ctx context.Context, value string, retry *backoff) error {
	take := request{
		method:  http.MethodPut,
		path:    lockPath(s.lock),
		query:   url.Values{"session": {s.id}, "wait": {formatDuration(longPoll)}},
		body:    []byte(value),
		timeout: silenceMax,
	}
	if retry == nil {
		take.query.Set("wait", "0ms")
	}
	for {
		var granted lockDocument
		switch err := s.client.call(ctx, take, &granted); {
		case s.lost() != nil || errors.Is(err, ErrNotFound):
			return unavailable("the session ended during the wait", errExpired)
		case err == nil:
			s.hold(granted.Fence)
			return nil
		case retry == nil:
			return err
		case errors.Is(err, ErrConflict):
			retry.reset()
		case isTransient(err):
			if err := retry.wait(ctx, err); err != nil {
				return err
			}
		default:
			return err
		}
	}
}
