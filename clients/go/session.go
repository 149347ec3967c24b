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

// tick is the maximum time between two readings of the clock, because timers pause while the machine is suspended.
const tick = 250 * time.Millisecond

var (
	errExpired  = errors.New("the lease could not be renewed in time")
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
	fence uint64
	// renewed is the time at which the latest successful request was sent.
	renewed instant
	reason  error
}

func (c *Client) openSession(ctx context.Context, lock string, lease time.Duration) (*session, error) {
	// The voters start the lease after they receive the request, so counting from here errs on the safe side.
	sent := now()
	var opened struct{ ID string }
	query := url.Values{"lease": {formatDuration(lease)}}
	if err := c.call(ctx, request{method: http.MethodPost, path: "sessions", query: query, timeout: silenceMax}, &opened); err != nil {
		return nil, err
	}
	s := &session{client: c, id: opened.ID, lock: lock, lease: lease, renewed: sent}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	go s.expire()
	go s.keepAlive(sent)
	return s, nil
}

func (s *session) trust(sent instant) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.renewed = sent
}

// remaining returns the time until two thirds of the lease have passed. The rest is the holder's time to stop.
func (s *session) remaining() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.lease*2/3 - s.renewed.elapsed()
}

// expire cancels the context on time, even if a renewal hangs.
func (s *session) expire() {
	for s.lost() == nil {
		_ = sleep(s.ctx, shorter(s.remaining(), tick))
	}
}

// lost returns the reason why the session is lost, or nil. It reads the clock, so it is correct even in a process that has
// just been resumed.
func (s *session) lost() error {
	if s.remaining() <= 0 {
		s.lose(errExpired)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.reason
}

func (s *session) lose(reason error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.reason == nil {
		s.reason = reason
	}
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
func (s *session) keepAlive(opened instant) {
	retry := backoff{client: s.client, activity: fmt.Sprintf("the renewal of the lock %q", s.lock), maximum: s.lease / 20}
	interval := s.lease / 5
	for since, delay := opened, interval; s.pause(since, delay); {
		sent := now()
		switch err := s.renew(); {
		case s.lost() != nil:
		case err == nil:
			s.trust(sent)
			since, delay = sent, interval
			retry.reset()
		case isTransient(err):
			since, delay = now(), retry.next(err)
		default:
			s.lose(err)
		}
	}
	if reason := s.lost(); s.heldFence() != 0 && reason != errReleased {
		s.client.logf("thane: lost the lock %q: %v", s.lock, reason)
	}
}

// pause waits until the delay has elapsed since an instant, and reports whether the session is still alive.
func (s *session) pause(since instant, delay time.Duration) bool {
	for s.lost() == nil && since.elapsed() < delay {
		_ = sleep(s.ctx, shorter(delay-since.elapsed(), tick))
	}
	return s.lost() == nil
}

func (s *session) renew() error {
	renewal := request{method: http.MethodPut, path: "sessions/" + s.id, timeout: s.lease / 3}
	// A session can still be renewed after an operator has deleted the key of its lock, so name the lock.
	if s.heldFence() != 0 {
		renewal.query = url.Values{"lock": {s.lock}}
	}
	return s.client.call(s.ctx, renewal, nil)
}

// close ends the session, which releases its lock. If that fails, the lock is released when the lease expires.
func (s *session) close(ctx context.Context) error {
	s.lose(errReleased)
	activity := fmt.Sprintf("the release of the lock %q", s.lock)
	return s.client.cleanUp(ctx, activity, request{method: http.MethodDelete, path: "sessions/" + s.id}, s.lease)
}
