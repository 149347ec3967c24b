package thane

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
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
	retry := backoff{client: k.client, activity: fmt.Sprintf("the watch on %q", prefix), maximum: reconnectDelayMax}
	seen := watcher{known: map[string]fingerprint{}, handle: handle}
	listing := k.listing(prefix)
	listing.stale = new(bool)
	for {
		// The handler's errors end the watch, even if they come from another request and are transient.
		var failure error
		seen.beginListing()
		err := k.client.stream(ctx, listing, func(data []byte) error {
			var document keyDocument
			if err := json.Unmarshal(data, &document); err != nil {
				return undecided(listing.method, err)
			}
			if document.Complete {
				if len(seen.unlisted) > 0 && *listing.stale {
					return unavailable("keys may be missing", errors.New("the agent is stale"))
				}
				retry.reset()
			}
			if failure = ctx.Err(); failure == nil {
				failure = seen.apply(document)
			}
			return failure
		})
		if failure != nil || !errors.Is(err, ErrUnavailable) {
			return err
		}
		if err := retry.wait(ctx, err); err != nil {
			return err
		}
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
