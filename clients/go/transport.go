package thane

import (
	"bufio"
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"runtime"
	"strings"
	"sync/atomic"
	"time"
)

const (
	// longPoll is how long the agent waits for a message or a lock before it responds.
	longPoll = 25 * time.Second
	// silenceMax is the time after which a silent agent counts as dead. A stream has a comment every 15 s.
	silenceMax = 45 * time.Second
	// cleanUpMax is the maximum time for releasing a lock or deregistering a service.
	cleanUpMax = 5 * time.Second
	// eventStream is the media type of server-sent events.
	eventStream = "text/event-stream"
)

// newHTTPClient returns a client, and the agent's URL without a path.
func newHTTPClient(config Config) (*http.Client, string, error) {
	u, err := config.url()
	if err != nil {
		return nil, "", err
	}
	// The agent closes idle connections after 120 s. Closing them first avoids writes that are needlessly in doubt.
	// The agent is nearby, so compression would cost more time than it saves.
	transport := &http.Transport{IdleConnTimeout: time.Minute, MaxIdleConnsPerHost: 16, DisableCompression: true}
	client := &http.Client{
		Transport:     transport,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	switch u.Scheme {
	case "unix":
		transport.DialContext = func(ctx context.Context, _, _ string) (net.Conn, error) {
			return dialUnix(ctx, u.Path)
		}
		return client, "http://localhost", nil
	case "https":
		dialer := tls.Dialer{NetDialer: &net.Dialer{Timeout: silenceMax}}
		if dialer.Config, err = config.tlsConfig(u.Hostname()); err != nil {
			return nil, "", err
		}
		transport.DialTLSContext = func(ctx context.Context, network, address string) (net.Conn, error) {
			connection, err := dialer.DialContext(ctx, network, address)
			if err != nil && !isInterruption(err) {
				return nil, tlsFailure(err)
			}
			return connection, err
		}
	}
	return client, u.Scheme + "://" + u.Host, nil
}

// dialUnix connects from a socket with a unique name if it can, by which the agent can tell this process from a proxy.
func dialUnix(ctx context.Context, path string) (net.Conn, error) {
	var random [8]byte
	if _, err := rand.Read(random[:]); err == nil && runtime.GOOS == "linux" {
		named := net.Dialer{LocalAddr: &net.UnixAddr{Net: "unix", Name: fmt.Sprintf("@thane-%x", random)}}
		if connection, err := named.DialContext(ctx, "unix", path); err == nil {
			return connection, nil
		}
	}
	return new(net.Dialer).DialContext(ctx, "unix", path)
}

type request struct {
	method string
	// path is relative to /v1/thane/, unless it starts with a slash.
	path  string
	query url.Values
	body  []byte
	// isJSON marks the body as JSON, for routes that also accept raw bytes.
	isJSON bool
	// upgrade is the protocol to switch to, if any.
	upgrade string
	// timeout applies in addition to the context, unless it is zero.
	timeout time.Duration
}

func (r request) isConsul() bool { return strings.HasPrefix(r.path, "/") }

// call sends a request once, and decodes the response into result, unless that is nil.
func (c *Client) call(ctx context.Context, r request, result any) error {
	_, err := c.exchange(ctx, r, result)
	return err
}

// exchange is like call, but also returns the headers.
func (c *Client) exchange(ctx context.Context, r request, result any) (http.Header, error) {
	if r.timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, r.timeout)
		defer cancel()
	}
	response, err := c.send(ctx, r, "application/json")
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if result == nil {
		// The status has already confirmed the write.
		return response.Header, nil
	}
	if err == nil {
		err = json.Unmarshal(text, result)
	}
	if err != nil {
		return nil, undecided(r.method, err)
	}
	return response.Header, nil
}

// cleanUp removes something that would otherwise expire with its lease.
func (c *Client) cleanUp(ctx context.Context, activity string, r request, lease time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, shorter(lease/3, cleanUpMax))
	defer cancel()
	retry := backoff{client: c, activity: activity, maximum: time.Second / 2}
	var doubt error
	for {
		err := c.call(ctx, r, nil)
		if err == nil || errors.Is(err, ErrNotFound) {
			return nil
		}
		// A later failure does not remove the doubt about an earlier attempt.
		if !errors.Is(doubt, ErrInDoubt) {
			doubt = err
		}
		if !isTransient(err) || retry.wait(ctx, err) != nil {
			return doubt
		}
	}
}

// send returns a successful response.
func (c *Client) send(ctx context.Context, r request, accept string) (*http.Response, error) {
	path := r.path
	if !r.isConsul() {
		path = "/v1/thane/" + path
	}
	header := http.Header{}
	// Once the request has a connection, the agent may receive it.
	var connected atomic.Bool
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(info httptrace.GotConnInfo) {
		connected.Store(true)
		// The transport writes the headers only after this call.
		if accept == eventStream {
			header.Set("X-Thane-Client-Addr", firstSet(info.Conn.LocalAddr().String(), "@"))
		}
	}})
	outgoing, err := http.NewRequestWithContext(ctx, r.method, c.base+path+"?"+r.query.Encode(), bytes.NewReader(r.body))
	if err != nil {
		return nil, err
	}
	outgoing.Header = header
	outgoing.Header.Set("Accept", accept)
	if r.isJSON {
		outgoing.Header.Set("Content-Type", "application/json")
	}
	if r.isConsul() {
		// Consul's routes would otherwise return an empty list for what the token may not read.
		outgoing.Header.Set("X-Thane-Strict-Access", "true")
	}
	if r.upgrade != "" {
		outgoing.Header.Set("Connection", "Upgrade")
		outgoing.Header.Set("Upgrade", r.upgrade)
	}
	if c.token != "" {
		outgoing.Header.Set("Authorization", "Bearer "+c.token)
	}

	response, err := c.http.Do(outgoing)
	var handshake *Error
	switch {
	case errors.As(err, &handshake):
		return nil, handshake
	case err != nil && rejectsCertificate(err):
		return nil, tlsFailure(err)
	case err != nil && !connected.Load():
		return nil, unavailable("cannot connect to the agent", err)
	case err != nil:
		return nil, undecided(r.method, err)
	case response.StatusCode >= 300:
		defer response.Body.Close()
		return nil, responseError(r, response)
	default:
		return response, nil
	}
}

// events is a stream of server-sent events.
type events struct {
	isStale bool
	lines   *bufio.Reader
	silence *time.Timer
	close   context.CancelFunc
}

func (c *Client) stream(ctx context.Context, path string, query url.Values) (*events, error) {
	return c.openStream(ctx, request{method: http.MethodGet, path: path, query: query})
}

func (c *Client) openStream(ctx context.Context, r request) (*events, error) {
	ctx, cancel := context.WithCancel(ctx)
	silence := time.AfterFunc(silenceMax, cancel)
	defer silence.Stop()
	response, err := c.send(ctx, r, eventStream)
	if err != nil {
		cancel()
		return nil, err
	}
	e := &events{isStale: response.Header.Get("X-Thane-Stale-Ms") != "", lines: bufio.NewReader(response.Body), silence: silence}
	e.close = func() {
		cancel()
		response.Body.Close()
	}
	if !strings.HasPrefix(response.Header.Get("Content-Type"), eventStream) {
		e.close()
		return nil, &Error{Kind: "disabled", Message: fmt.Sprintf("the agent cannot stream %q; upgrade it", r.path)}
	}
	return e, nil
}

// next decodes the next event into document. The end of the stream matches [ErrUnavailable].
func (e *events) next(document any) error {
	defer e.silence.Stop()
	for {
		e.silence.Reset(silenceMax)
		line, err := e.lines.ReadBytes('\n')
		if err != nil {
			return unavailable("the stream has ended", err)
		}
		// The agent writes each document on one line.
		if prefix := []byte("data:"); bytes.HasPrefix(line, prefix) {
			if err := json.Unmarshal(line[len(prefix):], document); err != nil {
				return undecided(http.MethodGet, err)
			}
			return nil
		}
	}
}

func formatDuration(d time.Duration) string {
	return fmt.Sprintf("%dms", d.Milliseconds())
}

// ageOf returns the age of a response's data. A current replica omits the header.
func ageOf(header http.Header) time.Duration {
	age, _ := time.ParseDuration(header.Get("X-Thane-Stale-Ms") + "ms")
	return age
}
