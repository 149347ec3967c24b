package thane

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/url"
	"strconv"
	"time"
)

// Keys is one key space: Client.Keys, Client.Store or Client.Consistent.
type Keys struct {
	client *Client
	space  space
}

// Entry is a key with its value. The value of a counter, set or map is its JSON form.
type Entry struct {
	Key   string
	Value []byte
	// Version identifies this state of the key, for [IfVersion].
	Version string
}

// A WriteOption modifies a write.
type WriteOption func(url.Values)

// IfVersion makes a write fail with [ErrConflict] if the key has a different version. The version of a missing key is "0".
// Only consistent keys support it.
func IfVersion(version string) WriteOption {
	return func(query url.Values) { query.Set("cas", version) }
}

// IfLocalVersion is like [IfVersion], for the store. Only the agent's copy is compared, so a write on another agent can succeed too.
func IfLocalVersion(version string) WriteOption {
	return func(query url.Values) { query.Set("local_cas", version) }
}

// TTL makes a key expire. Only the store supports it.
func TTL(ttl time.Duration) WriteOption {
	return func(query url.Values) { query.Set("ttl", formatDuration(ttl)) }
}

// Get reads a key. It fails with [ErrNotFound] if the key does not exist.
func (k Keys) Get(ctx context.Context, key string) (Entry, error) {
	entry, _, err := k.get(ctx, key, nil)
	return entry, err
}

// GetStale is like [Keys.Get], but reads the agent's replica, without a quorum. It also returns the time since the replica
// was last current, or 0 if it is current, even with [ErrNotFound].
func (k Keys) GetStale(ctx context.Context, key string) (Entry, time.Duration, error) {
	return k.get(ctx, key, url.Values{"stale": {"true"}})
}

// List reads all keys with a prefix.
func (k Keys) List(ctx context.Context, prefix string) ([]Entry, error) {
	entries, _, err := k.list(ctx, url.Values{"prefix": {prefix}})
	return entries, err
}

// ListStale is like [Keys.List], but reads like [Keys.GetStale].
func (k Keys) ListStale(ctx context.Context, prefix string) ([]Entry, time.Duration, error) {
	return k.list(ctx, url.Values{"prefix": {prefix}, "stale": {"true"}})
}

// Put writes a key.
func (k Keys) Put(ctx context.Context, key string, value []byte, options ...WriteOption) error {
	_, err := k.write(ctx, http.MethodPut, key, value, options)
	return err
}

// Delete deletes a key. Deleting a key that does not exist is not an error.
func (k Keys) Delete(ctx context.Context, key string, options ...WriteOption) error {
	_, err := k.write(ctx, http.MethodDelete, key, nil, options)
	return err
}

// Remove is like [Keys.Delete], but reports whether this call deleted the key.
func (k Keys) Remove(ctx context.Context, key string, options ...WriteOption) (bool, error) {
	header, err := k.write(ctx, http.MethodDelete, key, nil, options)
	deleted := header.Get("X-Thane-Deleted")
	if err == nil && deleted == "" {
		message := "the key is gone, but the response does not say whether it existed; a proxy may have removed X-Thane-Deleted"
		err = &Error{Kind: "in-doubt", Message: message, class: ErrInDoubt}
	}
	return deleted == "true", err
}

// Count adds to a counter, and returns its total on this agent. Only the store has counters.
func (k Keys) Count(ctx context.Context, key string, by int64) (int64, error) {
	route, err := k.route(ctx)
	if err != nil {
		return 0, err
	} else if route != string(storeSpace) {
		return 0, invalid("consistent keys have no counters: use Client.Store")
	}
	var counted struct{ Counter int64 }
	query := url.Values{"by": {strconv.FormatInt(by, 10)}}
	err = k.client.call(ctx, request{method: http.MethodPost, path: route + "/" + url.PathEscape(key), query: query}, &counted)
	return counted.Counter, err
}

func (k Keys) get(ctx context.Context, key string, query url.Values) (Entry, time.Duration, error) {
	var document keyDocument
	age, err := k.read(ctx, "/"+url.PathEscape(key), query, &document)
	return document.entry(), age, err
}

func (k Keys) list(ctx context.Context, query url.Values) ([]Entry, time.Duration, error) {
	var documents []keyDocument
	age, err := k.read(ctx, "", query, &documents)
	if err != nil {
		return nil, 0, err
	}
	entries := make([]Entry, len(documents))
	for i, document := range documents {
		entries[i] = document.entry()
	}
	return entries, age, nil
}

func (k Keys) read(ctx context.Context, suffix string, query url.Values, result any) (time.Duration, error) {
	route, err := k.route(ctx)
	if err != nil {
		return 0, err
	}
	if route == string(storeSpace) {
		query.Del("stale") // The store always reads its replica.
	}
	header, err := k.client.exchange(ctx, request{method: http.MethodGet, path: route + suffix, query: query}, result)
	var failure *Error
	if errors.As(err, &failure) {
		return failure.age, err
	}
	return ageOf(header), err
}

func (k Keys) write(ctx context.Context, method, key string, value []byte, options []WriteOption) (http.Header, error) {
	query, err := writeQuery(options)
	if err != nil {
		return nil, err
	}
	route, err := k.route(ctx)
	if err != nil {
		return nil, err
	}
	return k.client.exchange(ctx, request{method: method, path: route + "/" + url.PathEscape(key), query: query, body: value}, nil)
}

func writeQuery(options []WriteOption) (url.Values, error) {
	query := url.Values{}
	for _, option := range options {
		option(query)
	}
	// The store would treat an empty version as no condition at all.
	if query.Has("cas") && query.Get("cas") == "" || query.Has("local_cas") && query.Get("local_cas") == "" {
		return nil, invalid(`the version is empty: pass the version of the key, or "0" for a new key`)
	}
	return query, nil
}

// keyDocument is the JSON form of a key, or of a marker in a stream.
type keyDocument struct {
	Key, Version          string
	Value                 *string
	Base64                []byte
	Counter, Set, Map     json.RawMessage
	Gone, Again, Complete bool
	StaleMs               *int64 `json:"stale_ms"`
}

func (d keyDocument) entry() Entry {
	entry := Entry{Key: d.Key, Version: d.Version}
	if d.Value != nil {
		entry.Value = []byte(*d.Value)
	}
	for _, value := range [][]byte{d.Base64, d.Counter, d.Set, d.Map} {
		if value != nil {
			entry.Value = value
		}
	}
	return entry
}
