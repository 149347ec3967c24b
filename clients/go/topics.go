package thane

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
)

// bodyBytesMax is the maximum size of a request body that the agent accepts.
const bodyBytesMax = 8 << 20

// Message is a message from a topic.
type Message struct {
	// ID identifies the message permanently, on every member.
	ID string
	// Member is the member that published the message.
	Member  string
	Payload []byte
	// Cursor is the value of SubscribeOptions.Start that continues after this message.
	Cursor string
	// Redelivered is true if a previous subscriber with the same cursor file received this message but did not acknowledge it.
	Redelivered bool
}

// Gap is a break in a subscription.
type Gap struct {
	Topic string
	// Reason is "trimmed" if messages have aged out, or "lost" if no member has them. It is "reset" if the agent could not
	// resume exactly at the cursor: messages may then be repeated or skipped, and Missing is 0.
	Reason  string
	Missing uint64
	Detail  string
}

// SubscribeOptions holds the optional settings of a subscription.
type SubscribeOptions struct {
	// Start is "oldest" (the default), "now" or a cursor. It is ignored if the cursor file exists.
	Start string
	// CursorFile persists the position across restarts. Each subscriber needs its own file.
	CursorFile string
	// OnGap is called before the messages that follow a gap. If it returns an error, the subscription ends before the gap.
	// By default, gaps are logged.
	OnGap func(Gap) error
}

// CreateTopic creates a topic, unless it exists with the same settings. Settings are named after the flags of
// "thane topics create", such as "order" and "keep-age".
func (c *Client) CreateTopic(ctx context.Context, topic string, settings map[string]string) error {
	query := url.Values{}
	for name, value := range settings {
		query.Set(name, value)
	}
	return c.call(ctx, request{method: http.MethodPut, path: "topics/" + url.PathEscape(topic), query: query}, nil)
}

// Publish publishes a message to an existing topic. Repeating the call after [ErrInDoubt] may duplicate the message.
func (c *Client) Publish(ctx context.Context, topic string, payload []byte) error {
	return c.call(ctx, request{method: http.MethodPost, path: messagesPath(topic), body: payload}, nil)
}

// PublishMany publishes messages to an existing topic, in order and in one request. An empty list sends nothing.
//
// The request may have 8 MiB, which is just under 6 MiB of large payloads. If it is larger, PublishMany fails and publishes
// nothing. After [ErrInDoubt], any number of the messages may have been published.
func (c *Client) PublishMany(ctx context.Context, topic string, payloads [][]byte) error {
	if len(payloads) == 0 {
		return nil
	}
	documents := make([]struct {
		Base64 string `json:"base64"`
	}, len(payloads))
	for i, payload := range payloads {
		documents[i].Base64 = base64.StdEncoding.EncodeToString(payload)
	}
	body, err := json.Marshal(documents)
	if err != nil {
		return err
	}
	// The agent may close the connection before it has read a larger body, which would leave the write in doubt.
	if len(body) > bodyBytesMax {
		return invalid(fmt.Sprintf("the request has %d bytes, but the maximum is %d: publish fewer messages per call", len(body), bodyBytesMax))
	}
	return c.call(ctx, request{method: http.MethodPost, path: messagesPath(topic), body: body, isJSON: true}, nil)
}

// Subscribe calls handle for each message of a topic. If the topic does not exist, Subscribe waits for it. A message is
// acknowledged when handle returns nil, so a message whose handling failed is delivered again by the next subscription.
//
// Subscribe returns when the context ends, when a callback returns an error, or on a permanent error such as [ErrDenied].
func (c *Client) Subscribe(ctx context.Context, topic string, options SubscribeOptions, handle func(Message) error) error {
	position, err := loadPosition(firstSet(options.Start, "oldest"), options.CursorFile)
	if err != nil {
		return err
	}
	s := subscription{client: c, topic: topic, position: position, handle: handle, onGap: options.OnGap}
	if s.onGap == nil {
		s.onGap = func(gap Gap) error {
			c.logf("thane: gap in topic %q: %s", topic, gap.Detail)
			return nil
		}
	}
	for {
		next, err := s.poll(ctx)
		if err != nil {
			return err
		}
		err = s.deliver(ctx, next)
		// Save even after an error, to keep the acknowledgments that preceded it.
		if saveErr := position.save(); err == nil {
			err = saveErr
		}
		if err != nil {
			return err
		}
	}
}

func messagesPath(topic string) string { return "topics/" + url.PathEscape(topic) + "/messages" }

// subscription uses long polls instead of a stream: only their responses carry error kinds, and the note that says a cursor
// could not be resumed exactly.
type subscription struct {
	client   *Client
	topic    string
	position *position
	handle   func(Message) error
	onGap    func(Gap) error
}

type batch struct {
	Cursor, Note string
	Messages     []struct {
		ID, Member, Cursor, Why string
		Missing                 uint64
		// Payload is nil for a gap.
		Payload *struct{ Base64 []byte }
	}
}

func (s *subscription) poll(ctx context.Context) (batch, error) {
	retry := backoff{client: s.client, activity: fmt.Sprintf("the subscription to %q", s.topic), maximum: reconnectDelayMax}
	for {
		query := url.Values{"from": {s.position.cursor}, "portable": {"true"}, "count": {"256"}}
		// Resolve "now" to a cursor without waiting, so that a reconnection cannot skip messages.
		if s.position.cursor != "now" {
			query.Set("wait", formatDuration(longPoll))
		}
		var next batch
		err := s.client.call(ctx, request{method: http.MethodGet, path: messagesPath(s.topic), query: query, timeout: silenceMax}, &next)
		if errors.Is(err, ErrNotFound) {
			// The topic may not exist yet, or a restarted agent may not have copied it. "Now" precedes all of its messages.
			if s.position.cursor == "now" {
				s.position.cursor = "oldest"
			}
		} else if !errors.Is(err, ErrUnavailable) {
			return next, err
		}
		if err := retry.wait(ctx, err); err != nil {
			return batch{}, err
		}
	}
}

func (s *subscription) deliver(ctx context.Context, next batch) error {
	// A message that arrived while "now" was being resolved precedes the subscription.
	if s.position.cursor == "now" {
		next.Messages = nil
	}
	if next.Note != "" {
		if err := s.onGap(Gap{Topic: s.topic, Reason: "reset", Detail: next.Note}); err != nil {
			return err
		}
	}
	for _, item := range next.Messages {
		err := ctx.Err()
		switch {
		case err != nil:
		case item.Payload == nil:
			detail := fmt.Sprintf("%d messages were %s", item.Missing, item.Why)
			err = s.onGap(Gap{Topic: s.topic, Reason: item.Why, Missing: item.Missing, Detail: detail})
		default:
			err = s.deliverMessage(Message{ID: item.ID, Member: item.Member, Payload: item.Payload.Base64, Cursor: item.Cursor})
		}
		if err != nil {
			return err
		}
		s.position.cursor = item.Cursor
	}
	s.position.cursor = next.Cursor
	return nil
}

func (s *subscription) deliverMessage(message Message) error {
	message.Redelivered = s.position.unacknowledged[message.ID]
	// One write acknowledges the previous message and records the delivery of this one.
	s.position.unacknowledged[message.ID] = true
	if err := s.position.save(); err != nil {
		return err
	}
	if err := s.handle(message); err != nil {
		return err
	}
	delete(s.position.unacknowledged, message.ID)
	return nil
}
