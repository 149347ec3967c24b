package thane

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
)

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
	// SavePerBatch writes the cursor file after each batch of messages, instead of before each message, which is far faster.
	// After a crash, the last batch is delivered again without Redelivered.
	SavePerBatch bool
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

// Subscribe calls handle for each message of a topic. If the topic does not exist, Subscribe waits for it. A message is
// acknowledged when handle returns nil, so a message whose handling failed is delivered again by the next subscription.
//
// Subscribe returns when the context ends, when a callback returns an error, or on a permanent error such as [ErrDenied].
func (c *Client) Subscribe(ctx context.Context, topic string, options SubscribeOptions, handle func(Message) error) error {
	position, err := loadPosition(firstSet(options.Start, "oldest"), options.CursorFile)
	if err != nil {
		return err
	}
	s := subscription{client: c, topic: topic, position: position, handle: handle, onGap: options.OnGap, savesPerBatch: options.SavePerBatch}
	if s.onGap == nil {
		s.onGap = func(gap Gap) error {
			c.logf("thane: gap in topic %q: %s", topic, gap.Detail)
			return nil
		}
	}
	for {
		if err := s.follow(ctx); err != nil {
			return err
		}
		next, err := s.poll(ctx)
		if err != nil {
			return err
		}
		if err := s.deliverAndSave(ctx, next); err != nil {
			return err
		}
	}
}

func messagesPath(topic string) string { return "topics/" + url.PathEscape(topic) + "/messages" }

// subscription reads from a stream while it can, and otherwise polls from the same cursor. Only polls retry and report errors.
type subscription struct {
	client        *Client
	topic         string
	position      *position
	handle        func(Message) error
	onGap         func(Gap) error
	savesPerBatch bool
	opener        opener
}

type batch struct {
	// cursor is empty if it is the last item's.
	cursor, note string
	items        []item
}

// item is a message, or a gap if it has a reason.
type item struct {
	Message
	reason  string
	missing uint64
}

type batchDocument struct {
	Cursor, Note string
	Messages     []struct {
		ID, Member, Cursor, Why string
		Missing                 uint64
		// Payload is nil for a gap.
		Payload *struct{ Base64 []byte }
	}
}

func (d batchDocument) batch() batch {
	items := make([]item, len(d.Messages))
	for i, m := range d.Messages {
		items[i] = item{Message: Message{ID: m.ID, Member: m.Member, Cursor: m.Cursor}, missing: m.Missing}
		if m.Payload == nil {
			items[i].reason = m.Why
		} else {
			items[i].Payload = m.Payload.Base64
		}
	}
	return batch{cursor: d.Cursor, note: d.Note, items: items}
}

// follow delivers messages until its stream ends. It returns only the errors of their delivery.
func (s *subscription) follow(ctx context.Context) error {
	if s.position.cursor == "now" {
		return nil
	}
	stream := s.opener.open(ctx, s.client, s.topic, url.Values{"from": {s.position.cursor}})
	if stream == nil {
		return nil
	}
	defer stream.close()
	defer stream.closeWith(ctx)()
	var next batch
	for stream.readBatch(&next) == nil {
		if err := s.deliverAndSave(ctx, next); err != nil {
			return err
		}
		// The slice is reused, and must not keep the payloads alive.
		for i := range next.items {
			next.items[i] = item{}
		}
	}
	s.opener.pause(failurePause)
	return nil
}

func (s *subscription) poll(ctx context.Context) (batch, error) {
	retry := backoff{client: s.client, activity: fmt.Sprintf("the subscription to %q", s.topic), maximum: reconnectDelayMax}
	for {
		query := url.Values{"from": {s.position.cursor}, "portable": {"true"}, "count": {"256"}}
		// Resolve "now" to a cursor without waiting, so that a reconnection cannot skip messages.
		if s.position.cursor != "now" {
			query.Set("wait", formatDuration(longPoll))
		}
		var next batchDocument
		err := s.client.call(ctx, request{method: http.MethodGet, path: messagesPath(s.topic), query: query, timeout: silenceMax}, &next)
		if errors.Is(err, ErrNotFound) {
			// The topic may not exist yet, or a restarted agent may not have copied it. "Now" precedes all of its messages.
			if s.position.cursor == "now" {
				s.position.cursor = "oldest"
			}
		} else if !errors.Is(err, ErrUnavailable) {
			return next.batch(), err
		}
		if err := retry.wait(ctx, err); err != nil {
			return batch{}, err
		}
	}
}

func (s *subscription) deliverAndSave(ctx context.Context, next batch) error {
	err := s.deliver(ctx, next)
	// Save even after an error, to keep the acknowledgments that preceded it.
	if saveErr := s.position.save(); err == nil {
		err = saveErr
	}
	return err
}

func (s *subscription) deliver(ctx context.Context, next batch) error {
	// A message that arrived while "now" was being resolved precedes the subscription.
	if s.position.cursor == "now" {
		next.items = nil
	}
	if next.note != "" {
		if err := s.onGap(Gap{Topic: s.topic, Reason: "reset", Detail: next.note}); err != nil {
			return err
		}
	}
	for _, item := range next.items {
		err := ctx.Err()
		switch {
		case err != nil:
		case item.reason != "":
			detail := fmt.Sprintf("%d messages were %s", item.missing, item.reason)
			err = s.onGap(Gap{Topic: s.topic, Reason: item.reason, Missing: item.missing, Detail: detail})
		default:
			err = s.deliverMessage(item.Message)
		}
		if err != nil {
			return err
		}
		s.position.cursor = item.Cursor
	}
	s.position.cursor = firstSet(next.cursor, s.position.cursor)
	return nil
}

func (s *subscription) deliverMessage(message Message) error {
	if s.position.path == "" {
		return s.handle(message)
	}
	message.Redelivered = s.position.unacknowledged[message.ID]
	s.position.unacknowledged[message.ID] = true
	if !s.savesPerBatch {
		// One write acknowledges the previous message and records the delivery of this one.
		if err := s.position.save(); err != nil {
			return err
		}
	}
	if err := s.handle(message); err != nil {
		return err
	}
	delete(s.position.unacknowledged, message.ID)
	return nil
}
