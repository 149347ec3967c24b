package thane

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"net/url"
	"strconv"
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
	seen := watcher{known: map[string]fingerprint{}}
	return watch(ctx, k.client, strconv.Quote(prefix), handle, func(retry *backoff, emit func(Change) error) error {
		route, err := k.route(ctx)
		if err != nil {
			return err
		}
		events, err := k.client.stream(ctx, route, url.Values{"prefix": {prefix}})
		if err != nil {
			return err
		}
		defer events.close()
		seen.handle = emit
		seen.beginListing()
		for {
			var document keyDocument
			if err := events.next(&document); err != nil {
				return err
			}
			if document.Complete {
				if len(seen.unlisted) > 0 && events.isStale {
					return unavailable("keys may be missing", errors.New("the agent is stale"))
				}
				retry.reset()
			}
			if err := seen.apply(document); err != nil {
				return err
			}
		}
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
	known map[string]fingerprint
	// unlisted holds the known keys that the current listing has not included yet. The agent does not report what was
	// deleted before a listing.
	unlisted map[string]bool
	handle   func(Change) error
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
