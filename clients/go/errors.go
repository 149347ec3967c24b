package thane

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"time"
)

// The classes of errors, for use with [errors.Is].
var (
	// ErrInDoubt means that the write may have taken effect, or may still do so after a read has missed it.
	ErrInDoubt = errors.New("thane: the write may have taken effect")
	// ErrUnavailable means that the agent is unreachable or overloaded, or that the voters have no quorum. It is safe to retry.
	ErrUnavailable = errors.New("thane: unavailable")
	// ErrConflict means that a key has changed, that a lock is held, or that a topic exists with other settings.
	ErrConflict = errors.New("thane: conflict")
	// ErrDenied means that the token is missing or invalid, or does not allow the request.
	ErrDenied = errors.New("thane: denied")
	// ErrNotFound means that the key or topic does not exist, or that the lock is free.
	ErrNotFound = errors.New("thane: not found")
	// ErrTLS means that a certificate is not trusted, or that the agent does not serve HTTPS at this address. It is never retried.
	ErrTLS = errors.New("thane: TLS failed")
	// ErrLockLost means that a lock is no longer held.
	ErrLockLost = errors.New("thane: the lock is no longer held")
)

var classes = map[string]error{
	"conflict":    ErrConflict,
	"denied":      ErrDenied,
	"not-found":   ErrNotFound,
	"overloaded":  ErrUnavailable,
	"unavailable": ErrUnavailable,
	"unreachable": ErrUnavailable,
}

// Error is a failed request. It had no effect, unless the error matches [ErrInDoubt].
type Error struct {
	// Kind and Code are the stable names in docs/reference/errors.md. Code is empty if the error has none.
	Kind, Code string
	Message    string

	class error
	cause error
	// age is the age of the replica that lacks a key.
	age time.Duration
}

func (e *Error) Error() string { return "thane: " + e.Message }

// Is reports whether the error belongs to a class, such as [ErrInDoubt].
func (e *Error) Is(target error) bool { return target == e.class }

// Unwrap returns the error of the network or the context, if there is one.
func (e *Error) Unwrap() error { return e.cause }

func invalid(message string) *Error { return &Error{Kind: "invalid", Message: message} }

func tlsFailure(cause error) *Error {
	message := "TLS with the agent failed: " + cause.Error() + "; check the address and the CA"
	return &Error{Kind: "invalid", Message: message, class: ErrTLS, cause: cause}
}

// isInterruption reports whether the network or the context ended a handshake, rather than either side's TLS.
func isInterruption(err error) bool {
	var network *net.OpError
	if errors.As(err, &network) {
		return network.Op != "remote error" && network.Op != "local error"
	}
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) ||
		errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded)
}

// rejectsCertificate recognizes the rejection of a client certificate, which TLS 1.3 reports after the handshake. Neither
// crypto/tls nor net/http keeps the alert in a type.
func rejectsCertificate(err error) bool {
	_, alert, _ := strings.Cut(err.Error(), "remote error: tls: ")
	return strings.Contains(alert, "certificate")
}

func unavailable(message string, cause error) *Error {
	return &Error{Kind: "unavailable", Message: message + ": " + cause.Error(), class: ErrUnavailable, cause: cause}
}

// undecided returns the error for a request whose outcome is unknown, which matters only for a write.
func undecided(method string, cause error) *Error {
	err := unavailable("no complete response from the agent", cause)
	if method != http.MethodGet {
		err.Kind, err.class = "in-doubt", ErrInDoubt
	}
	return err
}

func responseError(r request, response *http.Response) *Error {
	// The headers classify the error, so a truncated message is acceptable.
	text, _ := io.ReadAll(io.LimitReader(response.Body, 64<<10))
	err := &Error{
		Kind:    firstSet(response.Header.Get("X-Thane-Error"), kindOfStatus(r, response.StatusCode)),
		Code:    response.Header.Get("X-Thane-Error-Code"),
		Message: firstSet(strings.TrimSpace(string(text)), response.Status),
		age:     ageOf(response.Header),
	}
	return classify(r.method, err)
}

// classify sets the class of an error from the agent.
func classify(method string, err *Error) *Error {
	switch {
	case err.Kind != "in-doubt" && err.Kind != "internal":
		err.class = classes[err.Kind]
	case method == http.MethodGet:
		err.class = ErrUnavailable
	default:
		err.class = ErrInDoubt
	}
	return err
}

// kindOfStatus classifies a response without a kind, which comes from the server's guard, from Consul's API or from a proxy.
func kindOfStatus(r request, status int) string {
	switch {
	// Thane's own routes respond with a bare 404 only if the route does not exist.
	case status == http.StatusNotFound && r.isConsul():
		return "not-found"
	case status == http.StatusNotImplemented:
		return "disabled"
	case status == http.StatusForbidden:
		return "denied"
	case status == http.StatusRequestTimeout:
		return "unavailable"
	case status == http.StatusTooManyRequests:
		return "overloaded"
	case status >= 500:
		return "in-doubt"
	default:
		return "invalid"
	}
}

func isTransient(err error) bool {
	return errors.Is(err, ErrUnavailable) || errors.Is(err, ErrInDoubt)
}
