package thane

import (
	"context"
	"errors"
	"net/http"
	"sync"
	"time"
)

const (
	// unblockedBytesMax is the size of a write that always fits into an empty socket.
	unblockedBytesMax = 4 << 10
	// busyInterval is how often the watcher checks on a busy stream. It bounds the delay of a cancellation.
	busyInterval = 5 * time.Millisecond
)

// publishStream sends one parcel at a time.
//
// While the stream is idle, a watcher reads from it, so that a closed connection is noticed before a write would be in doubt.
// While it is busy, each publisher reads its own acknowledgment, which saves a switch between goroutines.
type publishStream struct {
	*topicStream
	sent uint64
	// acks has the acknowledgments that the watcher reads. It is closed when the watcher ends with err.
	acks chan uint64
	err  error

	// mutex guards the following fields.
	mutex sync.Mutex
	// isWatched means that the watcher is reading, so no publisher may.
	isWatched bool
	// isUsed means that a publish has begun since the watcher's last check.
	isUsed bool
	// reading is the context of the publisher that is reading, if any.
	reading context.Context
}

func newPublishStream(stream *topicStream) *publishStream {
	s := &publishStream{topicStream: stream, acks: make(chan uint64, 1), isWatched: true}
	go s.watch()
	return s
}

func (s *publishStream) watch() {
	defer close(s.acks)
	defer s.close()
	for {
		count, err := s.nextAck()
		if err == nil && len(s.acks) > 0 {
			err = errMalformed
		}
		if err != nil {
			s.err = err
			return
		}
		s.mutex.Lock()
		s.isWatched = false
		s.mutex.Unlock()
		s.acks <- count
		for isBusy := true; isBusy; isBusy = s.check() {
			time.Sleep(busyInterval)
		}
	}
}

// check interrupts a publisher whose context has ended, and reports whether the stream is still busy. If not, the watcher
// takes over.
func (s *publishStream) check() (isBusy bool) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if s.reading != nil && s.reading.Err() != nil {
		s.close()
	}
	isBusy = s.isUsed || s.reading != nil
	s.isUsed = false
	s.isWatched = !isBusy
	return isBusy
}

func (s *publishStream) nextAck() (uint64, error) {
	for {
		kind, body, err := s.next()
		if err != nil {
			return 0, err
		}
		if kind == frameAck {
			return body.number(), nil
		}
	}
}

func (s *publishStream) hasEnded() bool {
	select {
	case <-s.acks:
		s.close()
		return true
	default:
		return false
	}
}

func (s *publishStream) publish(ctx context.Context, ours *parcel) error {
	s.sent += uint64(ours.count)
	count, err := s.exchange(ctx, *ours.frame)
	var failure *Error
	switch {
	case err == nil && count == s.sent:
		return nil
	case err == nil:
		return undecided(http.MethodPost, errMalformed)
	case errors.As(err, &failure):
		return failure
	case ctx.Err() != nil:
		return undecided(http.MethodPost, ctx.Err())
	}
	return undecided(http.MethodPost, err)
}

// exchange sends a frame and returns its acknowledgment. If the write fails, the read reports why.
func (s *publishStream) exchange(ctx context.Context, frame []byte) (uint64, error) {
	if s.beginReading(ctx) {
		defer s.endReading()
		_, _ = s.connection.Write(frame)
		return s.nextAck()
	}
	if len(frame) > unblockedBytesMax && ctx.Done() != nil {
		defer s.closeWith(ctx)()
	}
	_, _ = s.connection.Write(frame)
	select {
	case count, isOpen := <-s.acks:
		if !isOpen {
			return 0, s.err
		}
		return count, nil
	case <-ctx.Done():
		return 0, ctx.Err()
	}
}

// beginReading reports whether the caller reads the next acknowledgment itself.
func (s *publishStream) beginReading(ctx context.Context) bool {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if s.isWatched {
		return false
	}
	s.isUsed = true
	s.reading = ctx
	return true
}

func (s *publishStream) endReading() {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.reading = nil
}
