package thane

import (
	"context"
	"time"
)

// reconnectDelayMax is the longest pause between two attempts to resume a watch or a subscription.
const reconnectDelayMax = 5 * time.Second

// backoff produces delays that double up to a maximum.
type backoff struct {
	client   *Client
	activity string
	maximum  time.Duration
	delay    time.Duration
}

func (b *backoff) reset() { b.delay = 0 }

// next returns the delay after a failure. Only the first failure in a row is logged.
func (b *backoff) next(reason error) time.Duration {
	if b.delay == 0 {
		b.client.logf("thane: retrying %s: %v", b.activity, reason)
		b.delay = 50 * time.Millisecond
	}
	b.delay = shorter(2*b.delay, b.maximum)
	// Jitter keeps clients from all returning together. Before Go 1.20, math/rand gives every process the same numbers.
	return b.delay/2 + time.Duration(time.Now().UnixNano())%(b.delay/2+1)
}

// wait sleeps after a failure, or returns the context's error.
func (b *backoff) wait(ctx context.Context, reason error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return sleep(ctx, b.next(reason))
}

func sleep(ctx context.Context, d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
	return ctx.Err()
}

func shorter(a, b time.Duration) time.Duration {
	if a < b {
		return a
	}
	return b
}
