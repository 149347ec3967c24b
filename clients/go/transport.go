package thane

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"strings"
	"sync/atomic"
	"time"
)

const (
	// longPoll is how long the agent waits for a message or a lock before it responds.
	longPoll = 25 * time.Second
	// silenceMax is the time after which a silent agent counts as dead. A stream has a comment every 15 s.
	silenceMax = 45 * time.Second
)

// newHTTPClient returns a client for an address, and the URL of the API.
func newHTTPClient(address string) (*http.Client, string, error) {
	full := address
	if !strings.Contains(address, "://") {
		full = "http://" + address
	}
	// The agent closes idle connections after 120 s. Closing them first avoids writes that are needlessly in doubt.
	transport := &http.Transport{IdleConnTimeout: time.Minute, MaxIdleConnsPerHost: 16}
	client := &http.Client{
		Transport:     transport,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	u, err := url.Parse(full)
	switch {
	case err == nil && u.Scheme == "unix" && u.Host == "" && u.Path != "":
		transport.DialContext = func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", u.Path)
		}
		return client, "http://localhost/v1/thane/", nil
	case err == nil && (u.Scheme == "http" || u.Scheme == "https") && u.Hostname() != "" && (u.Path == "" || u.Path == "/"):
		return client, u.Scheme + "://" + u.Host + "/v1/thane/", nil
	default:
		return nil, "", fmt.Errorf("thane: invalid address %q: use HOST:PORT, https://HOST:PORT or unix:///PATH", address)
	}
}

type request struct {
	method string
	path   string
	query  url.Values
	body   []byte
	// timeout applies in addition to the context, unless it is zero.
	timeout time.Duration
	// stale, unless it is nil, is set to whether the agent responded from a stale replica.
	stale *bool
}

// call sends a request once, and decodes the response into result, unless that is nil.
func (c *Client) call(ctx context.Context, r request, result any) error {
	if r.timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, r.timeout)
		defer cancel()
	}
	body, err := c.send(ctx, r, "application/json")
	if err != nil {
		return err
	}
	defer body.Close()
	text, err := io.ReadAll(body)
	if result == nil {
		// The status has already confirmed the write.
		return nil
	}
	if err == nil {
		err = json.Unmarshal(text, result)
	}
	if err != nil {
		return undecided(r.method, err)
	}
	return nil
}

// send returns the body of a successful response.
func (c *Client) send(ctx context.Context, r request, accept string) (io.ReadCloser, error) {
	// Once the request has a connection, the agent may receive it.
	var connected atomic.Bool
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { connected.Store(true) }})
	outgoing, err := http.NewRequestWithContext(ctx, r.method, c.base+r.path+"?"+r.query.Encode(), bytes.NewReader(r.body))
	if err != nil {
		return nil, err
	}
	outgoing.Header.Set("Accept", accept)
	if c.token != "" {
		outgoing.Header.Set("Authorization", "Bearer "+c.token)
	}
	response, err := c.http.Do(outgoing)
	switch {
	case err != nil && !connected.Load():
		return nil, unavailable("cannot connect to the agent", err)
	case err != nil:
		return nil, undecided(r.method, err)
	case response.StatusCode >= 300:
		defer response.Body.Close()
		return nil, responseError(r.method, response)
	case accept == "text/event-stream" && !strings.HasPrefix(response.Header.Get("Content-Type"), accept):
		response.Body.Close()
		return nil, &Error{Kind: "disabled", Message: fmt.Sprintf("the agent cannot stream %q; upgrade it", r.path)}
	default:
		if r.stale != nil {
			*r.stale = response.Header.Get("X-Thane-Stale-Ms") != ""
		}
		return response.Body, nil
	}
}

// stream passes the JSON of each server-sent event to handle. It returns the error that ended the stream.
func (c *Client) stream(ctx context.Context, r request, handle func(data []byte) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	silence := time.AfterFunc(silenceMax, cancel)
	defer silence.Stop()
	body, err := c.send(ctx, r, "text/event-stream")
	if err != nil {
		return err
	}
	defer body.Close()
	lines := bufio.NewReader(body)
	for {
		silence.Reset(silenceMax)
		line, err := lines.ReadBytes('\n')
		silence.Stop()
		if err != nil {
			return unavailable("the stream has ended", err)
		}
		// The agent writes each document on one line.
		if prefix := []byte("data:"); bytes.HasPrefix(line, prefix) {
			if err := handle(line[len(prefix):]); err != nil {
				return err
			}
		}
	}
}

func formatDuration(d time.Duration) string {
	return fmt.Sprintf("%dms", d.Milliseconds())
}
