package thane

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"strconv"
	"time"
)

// The kinds of frames in docs/reference/topic-stream.md.
const (
	framePing byte = iota
	framePublish
	frameAck
	frameMessages
	frameGap
	frameNote
	frameBatchEnd
	frameError
)

const (
	frameHeaderBytes = 5
	frameMessagesMax = 1 << 16
	// hasCounter is the flag of messages whose cursors end with the next message's number.
	hasCounter = 1
	// failurePause is how long requests replace a stream that has failed, and unsupportedPause how long if the agent or a
	// proxy has no streams.
	failurePause     = time.Second
	unsupportedPause = time.Minute
)

var errMalformed = errors.New("a frame is malformed")

// topicStream is a connection that carries the frames of one topic.
type topicStream struct {
	connection net.Conn
	// body has the bytes that net/http has read ahead, and then those of the connection.
	body     io.ReadCloser
	reader   *bufio.Reader
	frame    []byte
	extended time.Time
}

// opener opens the streams of one publisher or subscription.
type opener struct{ pausedUntil time.Time }

func (o *opener) pause(d time.Duration) { o.pausedUntil = time.Now().Add(d) }

// open returns nil if the caller must send a request instead. If the cause is more than a lack of streams, that request
// reports it.
func (o *opener) open(ctx context.Context, c *Client, topic string, query url.Values) *topicStream {
	if time.Now().Before(o.pausedUntil) {
		return nil
	}
	s := new(topicStream)
	ctx, cancel := context.WithTimeout(ctx, silenceMax)
	defer cancel()
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(info httptrace.GotConnInfo) { s.connection = info.Conn }})
	r := request{method: http.MethodGet, path: "topics/" + url.PathEscape(topic) + "/stream", query: query, upgrade: "thane-topic/1"}
	response, err := c.send(ctx, r, "*/*")
	if err == nil {
		s.body = response.Body
		s.reader = bufio.NewReaderSize(s, 32<<10)
		if response.StatusCode == http.StatusSwitchingProtocols && s.isGreeted(ctx) {
			return s
		}
		s.close()
	}
	var failure *Error
	if errors.As(err, &failure) && failure.Kind != "invalid" {
		o.pause(failurePause)
	} else {
		o.pause(unsupportedPause)
	}
	return nil
}

// isGreeted waits for the agent's first frame, because a proxy may forward the status but no frames.
func (s *topicStream) isGreeted(ctx context.Context) bool {
	defer s.closeWith(ctx)()
	_, err := s.reader.Peek(frameHeaderBytes)
	return err == nil
}

func (s *topicStream) close() { s.body.Close() }

// closeWith closes the stream if the context ends before the returned function is called.
func (s *topicStream) closeWith(ctx context.Context) (release func()) {
	released := make(chan struct{})
	go func() {
		select {
		case <-ctx.Done():
			s.close()
			<-released
		case <-released:
		}
	}()
	return func() { released <- struct{}{} }
}

// Read fails if the agent is silent for too long. Moving the deadline for every read would be measurably slower.
func (s *topicStream) Read(buffer []byte) (int, error) {
	if time.Since(s.extended) > time.Second {
		s.extended = time.Now()
		if err := s.connection.SetReadDeadline(s.extended.Add(silenceMax)); err != nil {
			return 0, err
		}
	}
	return s.body.Read(buffer)
}

// next returns a frame that is valid until the next call. The agent's final frame becomes an *Error.
func (s *topicStream) next() (kind byte, body fields, err error) {
	header, err := s.reader.Peek(frameHeaderBytes)
	if err != nil {
		return 0, body, err
	}
	length := binary.BigEndian.Uint32(header[1:])
	if length > bodyBytesMax {
		return 0, body, errMalformed
	}
	size := frameHeaderBytes + int(length)
	// A ping means that the stream is idle, so it releases the buffer of its last burst.
	if size > len(s.frame) || header[0] == framePing {
		s.frame = make([]byte, size+size/4)
	}
	if _, err := io.ReadFull(s.reader, s.frame[:size]); err != nil {
		return 0, body, err
	}
	body.rest = s.frame[frameHeaderBytes:size]
	if s.frame[0] != frameError {
		return s.frame[0], body, nil
	}
	failure := &Error{Kind: body.text(), Code: body.text(), Message: body.text()}
	if body.err != nil {
		return 0, body, body.err
	}
	return 0, body, classify(http.MethodPost, failure)
}

// readBatch overwrites a batch with the next one.
func (s *topicStream) readBatch(next *batch) error {
	*next = batch{items: next.items[:0]}
	for {
		kind, body, err := s.next()
		if err != nil {
			return err
		}
		switch kind {
		case frameMessages:
			next.items = appendMessages(next.items, &body)
		case frameGap:
			next.items = append(next.items, item{missing: body.number(), reason: body.text(), Message: Message{Cursor: body.text()}})
		case frameNote:
			next.note = string(body.rest)
		case frameBatchEnd:
			next.cursor = string(body.rest)
			return nil
		}
		if body.err != nil {
			return body.err
		}
	}
}

func appendMessages(items []item, body *fields) []item {
	flags := body.take(1)[0]
	number := body.number()
	position := body.number()
	body.number() // The time.
	member := body.text()
	idPrefix := body.bytes()
	head := body.bytes()
	tail := body.bytes()
	text := make([]byte, 0, 256)
	for len(body.rest) > 0 {
		// The payload is a copy, so that an application that keeps it does not keep a whole frame.
		message := Message{Member: member, Payload: append([]byte{}, body.bytes()...)}
		text = strconv.AppendUint(append(text[:0], idPrefix...), number, 10)
		message.ID = string(text)
		text = strconv.AppendUint(append(text[:0], head...), position, 10)
		text = append(text, tail...)
		number++
		position++
		if flags&hasCounter != 0 {
			text = strconv.AppendUint(text, number, 10)
		}
		message.Cursor = string(text)
		items = append(items, item{Message: message})
	}
	return items
}

// fields reads the body of a frame. Beyond its end, it returns zeros and sets err.
type fields struct {
	rest []byte
	err  error
}

func (f *fields) take(length uint32) []byte {
	if length > uint32(len(f.rest)) {
		*f = fields{err: errMalformed}
		return make([]byte, 8)
	}
	taken := f.rest[:length]
	f.rest = f.rest[length:]
	return taken
}

func (f *fields) number() uint64 { return binary.BigEndian.Uint64(f.take(8)) }
func (f *fields) bytes() []byte  { return f.take(binary.BigEndian.Uint32(f.take(4))) }
func (f *fields) text() string   { return string(f.bytes()) }
