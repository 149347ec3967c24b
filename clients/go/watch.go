package thane

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"net/url"
	"strconv"
	"time"
)

// Change is the new state of a watched key. If the key was deleted, the entry has no value and no version.
type Change struct {
	Entry
	Deleted bool
}

// Watch calls handle for each key with a prefix, and then for each change. Intermediate values may be skipped. After a
// reconnection, only the differences are delivered, including deletions.
//
// Watch returns when the context ends, when handle returns an error, or on a permanent error such as [ErrDenied].
func (k Keys) Watch(ctx context.Context, prefix string, handle func(Change) error) error {
	return k.WatchWith(ctx, prefix, WatchOptions{}, handle)
}

// WatchOptions holds the optional settings of a watch. The callbacks run on the handler's goroutine.
type WatchOptions struct {
	// Stale makes the watch work without a quorum.
	Stale bool
	// OnReady is called once, after the initial keys.
	OnReady func()
	// OnAge, which requires consistent keys, receives the age of the data: at the start, repeatedly while the agent is stale
	// or down, and 0 when it is current again.
	OnAge func(time.Duration)
}

// WatchWith is like [Keys.Watch], but takes options.
func (k Keys) WatchWith(ctx context.Context, prefix string, options WatchOptions, handle func(Change) error) error {
	w := watcher{WatchOptions: options, known: map[string]fingerprint{}}
	return watch(ctx, k.client, strconv.Quote(prefix), handle, func(retry *backoff, emit func(Change) error) error {
		w.handle = emit
		err := w.follow(ctx, k, prefix, retry)
		if w.hasAge && ctx.Err() == nil && errors.Is(err, ErrUnavailable) {
			if w.staleSince.IsZero() {
				w.staleSince = time.Now()
			}
			w.OnAge(time.Since(w.staleSince))
		}
		return err
	})
}

// watch calls follow again whenever it returns nil or loses its connection. The function follow passes its items to emit,
// and resets the backoff once it has caught up.
func watch[T any](ctx context.Context, c *Client, subject string, handle func(T) error, follow func(*backoff, func(T) error) error) error {
	retry := &backoff{client: c, activity: "the watch on " + subject, maximum: reconnectDelayMax}
	// The handler's errors end the watch, even if they come from another request and are transient.
	var failure error
	emit := func(item T) error {
		if failure = ctx.Err(); failure == nil {
			failure = handle(item)
		}
		return failure
	}
	for {
		err := follow(retry, emit)
		if failure == nil && errors.Is(err, ErrUnavailable) {
			err = retry.wait(ctx, err)
		}
		if err != nil {
			return err
		}
	}
}

// distinct skips an item that equals the previous one. It compares their JSON, because the handler may modify an item.
func distinct[T any](handle func(T) error) func(T) error {
	var previous []byte
	return func(item T) error {
		current, err := json.Marshal(item)
		if err != nil || bytes.Equal(current, previous) {
			return err
		}
		previous = current
		return handle(item)
	}
}

// fingerprint identifies the state of a key without retaining its value, which belongs to the handler.
type fingerprint struct {
	version string
	value   [sha256.Size]byte
}

// watcher turns repeated listings into changes.
type watcher struct {
	WatchOptions
	hasAge     bool
	staleSince time.Time
	known      map[string]fingerprint
	// unlisted holds the known keys that the current listing has not included yet. The agent does not report what was
	// deleted before a listing.
	unlisted map[string]bool
	handle   func(Change) error
}

func (w *watcher) follow(ctx context.Context, k Keys, prefix string, retry *backoff) error {
	route, err := k.route(ctx)
	if err != nil {
		return err
	}
	isStore := route == string(storeSpace)
	query := url.Values{"prefix": {prefix}}
	if w.Stale && !isStore {
		query.Set("stale", "true")
	}
	if w.OnAge != nil {
		if isStore {
			return invalid("a watch of the store cannot report its age: use Client.Consistent")
		}
		query.Set("age", "true")
	}

	events, err := k.client.stream(ctx, route, query)
	if err != nil {
		return err
	}
	defer events.close()
	w.beginListing()
	for {
		var document keyDocument
		if err := events.next(&document); err != nil {
			return err
		}
		if document.Complete {
			if len(w.unlisted) > 0 && events.isStale && isStore {
				return unavailable("keys may be missing", errors.New("the agent is stale"))
			}
			retry.reset()
		}
		if err := w.apply(document); err != nil {
			return err
		}
	}
}

func (w *watcher) beginListing() {
	w.unlisted = make(map[string]bool, len(w.known))
	for key := range w.known {
		w.unlisted[key] = true
	}
}

func (w *watcher) apply(document keyDocument) error {
	switch {
	case document.Again:
		w.beginListing()
	case document.Complete:
		for key := range w.unlisted {
			if err := w.remove(key); err != nil {
				return err
			}
		}
		if w.OnReady != nil {
			w.OnReady()
			w.OnReady = nil
		}
	case document.StaleMs != nil && w.OnAge != nil:
		age := time.Duration(*document.StaleMs) * time.Millisecond
		w.hasAge = true
		w.staleSince = time.Time{}
		if age > 0 {
			w.staleSince = time.Now().Add(-age)
		}
		w.OnAge(age)
	case document.Gone:
		return w.remove(document.Key)
	case document.Key != "":
		delete(w.unlisted, document.Key)
		entry := document.entry()
		if state := (fingerprint{entry.Version, sha256.Sum256(entry.Value)}); state != w.known[entry.Key] {
			w.known[entry.Key] = state
			return w.handle(Change{Entry: entry})
		}
	}
	return nil
}

func (w *watcher) remove(key string) error {
	if _, ok := w.known[key]; !ok {
		return nil
	}
	delete(w.known, key)
	delete(w.unlisted, key)
	return w.handle(Change{Entry: Entry{Key: key}, Deleted: true})
}
