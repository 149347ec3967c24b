package thane

import (
	"context"
	"encoding/json"
	"net/http"
)

// Edit is one step of a transaction. Create it with [Put], [Delete], [DeleteTree] or [Check].
type Edit struct {
	action, key, session string
	value                []byte
	options              []WriteOption
}

// Put returns an edit that writes a key. It accepts [IfVersion].
func Put(key string, value []byte, options ...WriteOption) Edit {
	return Edit{action: "put", key: key, value: value, options: options}
}

// Delete returns an edit that deletes a key. With [IfVersion], the key must have that version.
func Delete(key string, options ...WriteOption) Edit {
	return Edit{action: "delete", key: key, options: options}
}

// DeleteTree returns an edit that deletes all keys with a prefix.
func DeleteTree(prefix string) Edit { return Edit{action: "delete-tree", key: prefix} }

// Check returns an edit that only requires a key to have a version. The version of a missing key is "0".
func Check(key, version string) Edit {
	return Edit{action: "check", key: key, options: []WriteOption{IfVersion(version)}}
}

// Transact applies up to 64 edits to the consistent keys, all or none, and returns the new version of each written key.
// It fails with [ErrConflict] if a key does not have the version that its edit expects.
func (c *Client) Transact(ctx context.Context, edits ...Edit) (map[string]string, error) {
	type document struct {
		Action  string `json:"action"`
		Key     string `json:"key"`
		Base64  []byte `json:"base64,omitempty"`
		CAS     string `json:"cas,omitempty"`
		Session string `json:"session,omitempty"`
	}
	documents := make([]document, len(edits))
	for i, edit := range edits {
		query, err := writeQuery(edit.options)
		if err != nil {
			return nil, err
		}
		if query.Has("ttl") {
			return nil, invalid("consistent keys cannot expire: remove the TTL")
		}
		documents[i] = document{edit.action, edit.key, edit.value, query.Get("cas"), edit.session}
	}
	body, err := json.Marshal(documents)
	if err != nil {
		return nil, err
	}

	var written []keyDocument
	if err := c.call(ctx, request{method: http.MethodPost, path: string(consistentSpace), body: body}, &written); err != nil {
		return nil, err
	}
	versions := make(map[string]string, len(written))
	for _, key := range written {
		versions[key.Key] = key.Version
	}
	return versions, nil
}
