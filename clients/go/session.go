package thane

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"sync"
	"time"
)

var (
	errExpired  = errors.New("the lease could not be renewed in time")
	errReplaced = errors.New("another session holds it")
	errReleased = errors.New("it was released")
)

// session is the session of one lock. It is renewed in the background until it is lost or closed.
type session struct {
	client *Client
	id     string
	lock   string
	lease  time.Duration
	// ctx is canceled when the session is lost or closed.
	ctx    context.Context
	cancel context.CancelFunc

	mu sync.Mutex
	// fence is 0 until the session holds the lock.
	fence    uint64
	deadline time.Time
	expiry   *time.Timer
	reason   error
}

func (c *Client) openSession(ctx context.Context, lock string, lease time.Duration) (*session, error) {
	// The voters start the lease after they receive the request, so counting from here errs on the safe side.
	sent := time.Now()
	var opened struct{ ID string }
	query := url.Values{"lease": {formatDuration(lease)}}
	if err := c.call(ctx, request{method: http.MethodPost, path: "sessions", query: query, timeout: silenceMax}, &opened); err != nil {
		return nil, err
	}
	s := &session{client: c, id: opened.ID, lock: lock, lease: lease}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.trust(sent)
	go s.keepAlive(sent)
	return s, nil
}

// trust moves the deadline to two thirds of the lease after a successful request was sent. The rest is the holder's time to stop.
func (s *session) trust(sent time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.expiry != nil {
		s.expiry.Stop()
	}
	s.deadline = sent.Add(s.lease * 2 / 3)
	s.expiry = time.AfterFunc(time.Until(s.deadline), func() { s.lose(errExpired) })
}

// lost returns the reason why the session is lost, or nil. It reads the clock, because the timer may not have fired yet in a
// process that has just been resumed.
func (s *session) lost() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.reason == nil && !time.Now().Before(s.deadline) {
		s.reason = errExpired
		s.cancel()
	}
	return s.reason
}

func (s *session) lose(reason error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.reason == nil {
		s.reason = reason
	}
	s.expiry.Stop()
	s.cancel()
}

func (s *session) hold(fence uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.fence = fence
}

func (s *session) heldFence() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.fence
}

// keepAlive never ends a lost session: the lock must stay taken while the holder stops its work.
func (s *session) keepAlive(opened time.Time) {
	retry := backoff{client: s.client, activity: fmt.Sprintf("the renewal of the lock %q", s.lock), maximum: s.lease / 20}
	interval := s.lease / 5
	for due := opened.Add(interval); sleep(s.ctx, time.Until(due)) == nil; {
		sent := time.Now()
		switch err := s.renew(); {
		case s.lost() != nil:
		case err == nil:
			s.trust(sent)
			due = sent.Add(interval)
			retry.reset()
		case isTransient(err):
			due = time.Now().Add(retry.next(err))
		default:
			s.lose(err)
		}
	}
	if reason := s.lost(); s.heldFence() != 0 && reason != errReleased {
		s.client.logf("thane: lost the lock %q: %v", s.lock, reason)
	}
}

func (s *session) renew() error {
	timeout := s.lease / 3
	err := s.client.call(s.ctx, request{method: http.MethodPut, path: "sessions/" + s.id, timeout: timeout}, nil)
	fence := s.heldFence()
	if err != nil || fence == 0 {
		return err
	}
	// A session can still be renewed after an operator has deleted the key of its lock.
	var current holder
	err = s.client.call(s.ctx, request{method: http.MethodGet, path: lockPath(s.lock), timeout: timeout}, &current)
	if err == nil && current != (holder{s.id, fence}) {
		return errReplaced
	}
	return err
}

// close ends the session, which releases its lock. If that fails, the lock is released when the lease expires.
func (s *session) close(ctx context.Context) error {
	s.lose(errReleased)
	limit := 5 * time.Second
	if s.lease/3 < limit {
		limit = s.lease / 3
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	retry := backoff{client: s.client, activity: fmt.Sprintf("the release of the lock %q", s.lock), maximum: time.Second / 2}
	var doubt error
	for {
		err := s.client.call(ctx, request{method: http.MethodDelete, path: "sessions/" + s.id}, nil)
		if err == nil || errors.Is(err, ErrNotFound) {
			return nil
		}
		// A later failure does not remove the doubt about an earlier attempt.
		if !errors.Is(doubt, ErrInDoubt) {
			doubt = err
		}
		if !isTransient(err) || retry.wait(ctx, err) != nil {
			return doubt
		}
	}
}
