package thane

import (
	"context"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"net/http"
	"sync"
	"time"
)

const (
	// bodyBytesMax is the maximum size of a request body or a frame.
	bodyBytesMax    = 8 << 20
	messageBytesMax = 1 << 20
	// Calls share a parcel up to these limits. As a request, it still fits the default limit of nginx.
	parcelBytesMax    = 1_000_000
	parcelMessagesMax = 4096
	// queuedMax is the number of a topic's unsent parcels at which PublishAsync waits.
	queuedMax = 2
	// streamsMax is the maximum number of topics that one client publishes to over streams. The others use requests.
	streamsMax = 32
	// idleMax is the interval at which unused publishers are closed. The agent would close their streams after 120 s.
	idleMax = 30 * time.Second
	// backgroundMax is the timeout of a request that no caller can cancel.
	backgroundMax = 2 * time.Minute
)

// Publish publishes a message to an existing topic, and waits for the agent's acknowledgment. Repeating the call after
// [ErrInDoubt] may duplicate the message.
func (c *Client) Publish(ctx context.Context, topic string, payload []byte) error {
	return c.PublishMany(ctx, topic, [][]byte{payload})
}

// PublishMany publishes messages to an existing topic, in order and as one batch. An empty list sends nothing.
//
// The batch may have 8 MiB as a request, which is just under 6 MiB of large payloads. If it is larger, PublishMany fails and
// publishes nothing. After [ErrInDoubt], any number of the messages may have been published.
func (c *Client) PublishMany(ctx context.Context, topic string, payloads [][]byte) error {
	if len(payloads) == 0 {
		return nil
	}
	size, err := requestSize(payloads)
	if err != nil {
		return err
	}
	if ctx.Err() != nil {
		return unsent(ctx)
	}
	p := c.lockPublisher(topic)
	ours := p.add(payloads, size, false)
	if p.isSending {
		p.all.Unlock()
		return p.wait(ctx, ours)
	}
	// A lone caller sends its own parcel, which saves two switches between goroutines.
	p.isSending = true
	p.take()
	p.all.Unlock()
	if next := p.finish(ours, p.send(ctx, ours, 0)); next != nil {
		go p.drain(next)
	}
	return ours.err
}

// PublishAsync queues a copy of a message, which is published in the background, in the order of the calls. It waits only
// while about 2 MB are queued for the topic. If it returns an error, the message was not queued.
//
// Call [Client.Flush] to learn the outcome, and before the process exits. After a queued message has failed, the later ones
// are dropped, and PublishAsync fails for that topic until Flush has reported the error.
func (c *Client) PublishAsync(ctx context.Context, topic string, payload []byte) error {
	payloads := [][]byte{payload}
	size, err := requestSize(payloads)
	if err != nil {
		return err
	}
	for ctx.Err() == nil {
		p := c.lockPublisher(topic)
		if failure := p.failure; failure != nil {
			p.all.Unlock()
			return invalid("an earlier message has failed, so call Flush first: " + failure.Error())
		}
		if len(p.queue) < queuedMax || p.joinable(1, size, true) != nil {
			p.lastAsync = p.add(payloads, size, true)
			if !p.isSending {
				p.isSending = true
				go func() { p.drain(p.finish(nil, nil)) }()
			}
			p.all.Unlock()
			return nil
		}
		oldest := p.queue[0]
		p.all.Unlock()
		select {
		case <-oldest.done:
		case <-ctx.Done():
		}
	}
	return unsent(ctx)
}

// Flush waits until the agent has acknowledged the messages that [Client.PublishAsync] has queued for a topic, or returns
// the first error since the last Flush. The messages before the failed ones were published, and the later ones were not.
//
// If the context ends first, the error matches [ErrInDoubt], and the messages stay queued.
func (c *Client) Flush(ctx context.Context, topic string) error {
	p := c.lockPublisher(topic)
	last := p.lastAsync
	p.all.Unlock()
	if last == nil {
		return nil
	}
	select {
	case <-last.done:
	case <-ctx.Done():
		return undecided(http.MethodPost, ctx.Err())
	}
	p.all.Lock()
	defer p.all.Unlock()
	if last.err != nil && last.err == p.failure {
		p.failure = nil
		p.lastAsync = nil
	}
	return last.err
}

// requestSize returns the size of the payloads in JSON. The limits are the same with and without a stream, and are checked
// here so that an invalid call cannot fail others in its parcel.
func requestSize(payloads [][]byte) (int, error) {
	size := 1
	for _, payload := range payloads {
		if len(payload) > messageBytesMax {
			return 0, invalid(fmt.Sprintf("a message has %d bytes, but the limit is %d", len(payload), messageBytesMax))
		}
		size += len(`{"base64":""},`) + base64.StdEncoding.EncodedLen(len(payload))
	}
	if size > bodyBytesMax {
		return 0, invalid(fmt.Sprintf("the request has %d bytes, but the maximum is %d: publish fewer messages per call", size, bodyBytesMax))
	}
	return size, nil
}

func unsent(ctx context.Context) error { return unavailable("nothing was published", ctx.Err()) }

type publishers struct {
	sync.Mutex
	byTopic map[string]*publisher
	streams int
}

// publisher is the queue of one topic. One parcel is in flight at a time, and the calls that arrive in the meantime share the
// next. A broken connection therefore leaves only that parcel in doubt.
type publisher struct {
	client *Client
	topic  string
	// all guards the following fields.
	all               *publishers
	queue             []*parcel
	isSending, isUsed bool
	lastAsync         *parcel
	// failure is the error that Flush has yet to report.
	failure error

	// The remaining fields belong to the goroutine that is sending.
	mayStream bool
	opener    opener
	stream    *publishStream
}

// parcel is the messages that are sent together.
type parcel struct {
	frame                *[]byte
	count, size, callers int
	isAsync              bool
	done                 chan struct{}
	err                  error
}

var frameBuffers = sync.Pool{New: func() any { return new([]byte) }}

// lockPublisher returns a publisher whose lock the caller must release.
func (c *Client) lockPublisher(topic string) *publisher {
	all := c.publishers
	all.Lock()
	p := all.byTopic[topic]
	if p == nil {
		p = &publisher{client: c, topic: topic, all: all}
		all.byTopic[topic] = p
		time.AfterFunc(idleMax, p.closeIfIdle)
	}
	if !p.isSending && !p.mayStream && all.streams < streamsMax {
		p.mayStream = true
		all.streams++
	}
	p.isUsed = true
	return p
}

func (p *publisher) closeIfIdle() {
	p.all.Lock()
	defer p.all.Unlock()
	if p.isUsed || p.isSending || p.failure != nil {
		p.isUsed = false
		time.AfterFunc(idleMax, p.closeIfIdle)
		return
	}
	delete(p.all.byTopic, p.topic)
	if p.mayStream {
		p.all.streams--
	}
	if p.stream != nil {
		go p.stream.close()
	}
}

// joinable returns the last parcel, if it has room.
func (p *publisher) joinable(count, size int, isAsync bool) *parcel {
	if len(p.queue) == 0 {
		return nil
	}
	last := p.queue[len(p.queue)-1]
	if last.isAsync != isAsync || last.count+count > parcelMessagesMax || last.size+size > parcelBytesMax {
		return nil
	}
	return last
}

func (p *publisher) add(payloads [][]byte, size int, isAsync bool) *parcel {
	last := p.joinable(len(payloads), size, isAsync)
	if last == nil {
		last = &parcel{frame: frameBuffers.Get().(*[]byte), isAsync: isAsync, done: make(chan struct{})}
		*last.frame = append((*last.frame)[:0], framePublish, 0, 0, 0, 0)
		p.queue = append(p.queue, last)
	}
	frame := *last.frame
	for _, payload := range payloads {
		frame = binary.BigEndian.AppendUint32(frame, uint32(len(payload)))
		frame = append(frame, payload...)
	}
	binary.BigEndian.PutUint32(frame[1:], uint32(len(frame)-frameHeaderBytes))
	*last.frame = frame
	last.count += len(payloads)
	last.size += size
	last.callers++
	return last
}

func (p *publisher) take() *parcel {
	first := p.queue[0]
	p.queue = append(p.queue[:0], p.queue[1:]...)
	return first
}

// drop ends the unsent parcels that match, and reports whether there were any.
func (p *publisher) drop(err error, matches func(*parcel) bool) bool {
	before := p.queue
	p.queue = nil
	for _, queued := range before {
		if matches(queued) {
			queued.end(err)
		} else {
			p.queue = append(p.queue, queued)
		}
	}
	return len(p.queue) < len(before)
}

func (ours *parcel) end(err error) {
	frameBuffers.Put(ours.frame)
	ours.frame = nil
	ours.err = err
	close(ours.done)
}

// wait returns the outcome of a parcel that another goroutine sends.
func (p *publisher) wait(ctx context.Context, ours *parcel) error {
	select {
	case <-ours.done:
		return ours.err
	case <-ctx.Done():
	}
	p.all.Lock()
	defer p.all.Unlock()
	ours.callers--
	if ours.callers == 0 && p.drop(unsent(ctx), func(queued *parcel) bool { return queued == ours }) {
		return ours.err
	}
	return undecided(http.MethodPost, ctx.Err())
}

func (p *publisher) drain(next *parcel) {
	for next != nil {
		err := p.send(context.Background(), next, backgroundMax)
		if err != nil && next.isAsync {
			p.client.logf("thane: queued messages for topic %q have failed: %v", p.topic, err)
		}
		next = p.finish(next, err)
	}
}

// finish records the outcome of a parcel, unless that is nil, and returns the next parcel to send.
func (p *publisher) finish(sent *parcel, err error) *parcel {
	p.all.Lock()
	defer p.all.Unlock()
	if sent != nil {
		sent.end(err)
	}
	if err != nil && sent.isAsync {
		// Later messages would leave a hole in the order.
		p.failure = err
		p.drop(err, func(queued *parcel) bool { return queued.isAsync })
	}
	p.isSending = len(p.queue) > 0
	if !p.isSending {
		return nil
	}
	return p.take()
}

// send tries once, over a stream if possible.
func (p *publisher) send(ctx context.Context, ours *parcel, requestTimeout time.Duration) error {
	if p.mayStream && (p.stream == nil || p.stream.hasEnded()) {
		p.stream = nil
		if stream := p.opener.open(ctx, p.client, p.topic, nil); stream != nil {
			p.stream = newPublishStream(stream)
		}
	}
	if ctx.Err() != nil {
		return unsent(ctx)
	}
	if p.stream == nil || ours.count > frameMessagesMax {
		return p.post(ctx, ours, requestTimeout)
	}
	err := p.stream.publish(ctx, ours)
	// The context may have closed the stream just after the acknowledgment.
	if err != nil || ctx.Err() != nil {
		p.stream.close()
		p.stream = nil
		p.opener.pause(failurePause)
	}
	return err
}

func (p *publisher) post(ctx context.Context, ours *parcel, timeout time.Duration) (err error) {
	r := request{method: http.MethodPost, path: messagesPath(p.topic), isJSON: ours.count > 1, timeout: timeout}
	body := fields{rest: (*ours.frame)[frameHeaderBytes:]}
	documents := make([]struct {
		Base64 []byte `json:"base64"`
	}, ours.count)
	for i := range documents {
		documents[i].Base64 = body.bytes()
	}
	if !r.isJSON {
		// net/http may still read the body after a failed call, when the frame's buffer is in use again.
		r.body = append(r.body, documents[0].Base64...)
	} else if r.body, err = json.Marshal(documents); err != nil {
		return err
	}
	return p.client.call(ctx, r, nil)
}
