package thane

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"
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
func IfVersion(version string) WriteOption {
	return func(query url.Values) { query.Set("cas", version) }
}

// TTL makes a key expire. Only the store supports it.
func TTL(ttl time.Duration) WriteOption {
	return func(query url.Values) { query.Set("ttl", formatDuration(ttl)) }
}

// Get reads a key. It fails with [ErrNotFound] if the key does not exist.
func (k Keys) Get(ctx context.Context, key string) (Entry, error) {
	path, err := k.path(ctx, key)
	if err != nil {
		return Entry{}, err
	}
	var document keyDocument
	err = k.client.call(ctx, request{method: http.MethodGet, path: path}, &document)
	return document.entry(), err
}

// List reads all keys with a prefix.
func (k Keys) List(ctx context.Context, prefix string) ([]Entry, error) {
	route, err := k.route(ctx)
	if err != nil {
		return nil, err
	}
	var documents []keyDocument
	listing := request{method: http.MethodGet, path: route, query: url.Values{"prefix": {prefix}}}
	if err := k.client.call(ctx, listing, &documents); err != nil {
		return nil, err
	}
	entries := make([]Entry, len(documents))
	for i, document := range documents {
		entries[i] = document.entry()
	}
	return entries, nil
}

// Put writes a key.
func (k Keys) Put(ctx context.Context, key string, value []byte, options ...WriteOption) error {
	return k.write(ctx, http.MethodPut, key, value, options)
}

// Delete deletes a key. Deleting a key that does not exist is not an error.
func (k Keys) Delete(ctx context.Context, key string, options ...WriteOption) error {
	return k.write(ctx, http.MethodDelete, key, nil, options)
}

func (k Keys) write(ctx context.Context, method, key string, value []byte, options []WriteOption) error {
	query, err := writeQuery(options)
	if err != nil {
		return err
	}
	path, err := k.path(ctx, key)
	if err != nil {
		return err
	}
	return k.client.call(ctx, request{method: method, path: path, query: query, body: value}, nil)
}

func (k Keys) path(ctx context.Context, key string) (string, error) {
	route, err := k.route(ctx)
	return route + "/" + url.PathEscape(key), err
}

func writeQuery(options []WriteOption) (url.Values, error) {
	query := url.Values{}
	for _, option := range options {
		option(query)
	}
	// The store would treat an empty version as no condition at all.
	if query.Has("cas") && query.Get("cas") == "" {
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
