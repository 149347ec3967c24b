//go:build linux

package main

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"context"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"thane"
)

// door is one way to reach a cluster. Connections last until the context ends.
type door interface {
	// subscribe calls handle for each message, from one goroutine, and gap with the number of missing messages.
	subscribe(ctx context.Context, member int, topic string, handle func([]byte), gap func(uint64))
	// publisher returns a function that publishes a batch. Only the Go client and core NATS can omit the confirmation.
	publisher(ctx context.Context, member int, topic string, confirm bool) func([][]byte)
}

func dial(ctx context.Context, address string) net.Conn {
	connection := must(net.Dial("tcp", address))
	go func() {
		<-ctx.Done()
		connection.Close()
	}()
	return connection
}

// untilDone runs a subscriber, whose connection fails once the context ends.
func untilDone(ctx context.Context, run func()) {
	go func() {
		defer func() {
			if problem := recover(); problem != nil && ctx.Err() == nil {
				log.Fatal(problem)
			}
		}()
		run()
	}()
}

// ---- the project's Go client ----

type goDoor struct {
	token         string
	hasCursorFile bool
	savesPerBatch bool
}

func (d goDoor) connect(member int) *thane.Client {
	return must(thane.New(thane.Config{Address: "http://" + host(member) + ":8500", Token: d.token}))
}

func (d goDoor) subscribe(ctx context.Context, member int, topic string, handle func([]byte), gap func(uint64)) {
	options := thane.SubscribeOptions{SavePerBatch: d.savesPerBatch, OnGap: func(g thane.Gap) error { gap(g.Missing); return nil }}
	if d.hasCursorFile {
		options.CursorFile = must(os.MkdirTemp("", "cursor-")) + "/cursor"
	}
	untilDone(ctx, func() {
		check(d.connect(member).Subscribe(ctx, topic, options, func(m thane.Message) error { handle(m.Payload); return nil }))
	})
}

func (d goDoor) publisher(ctx context.Context, member int, topic string, confirm bool) func([][]byte) {
	client := d.connect(member)
	return func(payloads [][]byte) {
		if confirm {
			check(client.PublishMany(ctx, topic, payloads))
			return
		}
		// The run ends when the subscribers have every message, so it needs no flush.
		for _, payload := range payloads {
			check(client.PublishAsync(ctx, topic, payload))
		}
	}
}

// ---- HTTP with the least work that a client can do ----

type httpDoor struct {
	token                          string
	isStream, isPortable, isZipped bool
}

func (d httpDoor) headers() string {
	text := "Host: localhost\r\n"
	if d.token != "" {
		text += "Authorization: Bearer " + d.token + "\r\n"
	}
	if d.isZipped {
		text += "Accept-Encoding: gzip\r\n"
	}
	return text
}

func readResponse(reader *bufio.Reader, body *bytes.Buffer) []byte {
	status, length, isZipped := string(must(reader.ReadSlice('\n'))), 0, false
	for line := must(reader.ReadSlice('\n')); len(line) > 2; line = must(reader.ReadSlice('\n')) {
		if len(line) > 16 && bytes.EqualFold(line[:16], []byte("content-length: ")) {
			length = must(strconv.Atoi(string(line[16 : len(line)-2])))
		}
		isZipped = isZipped || bytes.HasSuffix(line, []byte(": gzip\r\n"))
	}
	source := io.LimitReader(reader, int64(length))
	if isZipped {
		source = must(gzip.NewReader(source))
	}
	body.Reset()
	must(body.ReadFrom(source))
	if !strings.Contains(status, " 200") {
		panic(status + body.String())
	}
	return body.Bytes()
}

func scan(text []byte, scratch *[]byte, handle func([]byte), gap func(uint64)) {
	for _, rest, found := bytes.Cut(text, []byte(`"missing":`)); found; _, rest, found = bytes.Cut(rest, []byte(`"missing":`)) {
		gap(must(strconv.ParseUint(string(rest[:bytes.IndexByte(rest, ',')]), 10, 64)))
	}
	for _, rest, found := bytes.Cut(text, []byte(`"base64":"`)); found; _, rest, found = bytes.Cut(rest, []byte(`"base64":"`)) {
		end := bytes.IndexByte(rest, '"')
		if len(*scratch) < end {
			*scratch = make([]byte, end)
		}
		handle((*scratch)[:must(base64.StdEncoding.Decode(*scratch, rest[:end]))])
		rest = rest[end:]
	}
}

func (d httpDoor) subscribe(ctx context.Context, member int, topic string, handle func([]byte), gap func(uint64)) {
	connection := dial(ctx, host(member)+":8500")
	reader := bufio.NewReaderSize(connection, 64<<10)
	path := fmt.Sprintf("GET /v1/thane/topics/%s/messages?portable=%v", topic, d.isPortable)
	var scratch []byte
	untilDone(ctx, func() {
		if d.isStream {
			fmt.Fprintf(connection, "%s&from=oldest HTTP/1.1\r\n%sAccept: text/event-stream\r\n\r\n", path, d.headers())
			lines := bufio.NewReaderSize(must(http.ReadResponse(reader, nil)).Body, 1<<20)
			for {
				scan(must(lines.ReadSlice('\n')), &scratch, handle, gap)
			}
		}
		var body bytes.Buffer
		for cursor := "oldest"; ; {
			fmt.Fprintf(connection, "%s&count=256&wait=25s&from=%s HTTP/1.1\r\n%s\r\n", path, cursor, d.headers())
			text := readResponse(reader, &body)
			scan(text, &scratch, handle, gap)
			last := text[bytes.LastIndex(text, []byte(`"cursor":"`))+10:]
			cursor = string(last[:bytes.IndexByte(last, '"')])
		}
	})
}

func (d httpDoor) publisher(ctx context.Context, member int, topic string, _ bool) func([][]byte) {
	connection := dial(ctx, host(member)+":8500")
	reader := bufio.NewReader(connection)
	var body, request, response bytes.Buffer
	scratch := make([]byte, 64<<10)
	return func(payloads [][]byte) {
		kind := "application/octet-stream"
		body.Reset()
		if len(payloads) == 1 {
			body.Write(payloads[0])
		} else {
			kind = "application/json"
			for _, payload := range payloads {
				base64.StdEncoding.Encode(scratch, payload)
				body.WriteString(`,{"base64":"`)
				body.Write(scratch[:base64.StdEncoding.EncodedLen(len(payload))])
				body.WriteString(`"}`)
			}
			body.WriteByte(']')
			body.Bytes()[0] = '['
		}
		request.Reset()
		fmt.Fprintf(&request, "POST /v1/thane/topics/%s/messages HTTP/1.1\r\n%sContent-Type: %s\r\nContent-Length: %d\r\n\r\n",
			topic, d.headers(), kind, body.Len())
		request.Write(body.Bytes())
		must(connection.Write(request.Bytes()))
		readResponse(reader, &response)
	}
}

// ---- the RPC, with just enough MessagePack ----

type rpcDoor struct{ token string }

type rpc struct {
	connection net.Conn
	reader     *bufio.Reader
	out        []byte
}

func (d rpcDoor) connect(ctx context.Context, member int) *rpc {
	connection := dial(ctx, host(member)+":7373")
	r := &rpc{connection: connection, reader: bufio.NewReaderSize(connection, 64<<10)}
	r.begin("handshake", 1).text("Version").number(1).call()
	if d.token != "" {
		r.begin("auth", 1).text("AuthKey").text(d.token).call()
	}
	return r
}

func (r *rpc) begin(command string, fields int) *rpc {
	r.out = r.out[:0]
	r.fields(2).text("Command").text(command).text("Seq").number(1)
	if fields > 0 {
		r.fields(fields)
	}
	return r
}

func (r *rpc) head(kind byte, length int) *rpc {
	r.out = binary.BigEndian.AppendUint32(append(r.out, kind), uint32(length))
	return r
}
func (r *rpc) fields(count int) *rpc { r.out = append(r.out, 0x80|byte(count)); return r }
func (r *rpc) list(count int) *rpc   { return r.head(0xdd, count) }
func (r *rpc) text(s string) *rpc    { r.out = append(r.head(0xdb, len(s)).out, s...); return r }
func (r *rpc) bytes(b []byte) *rpc   { r.out = append(r.head(0xdb, len(b)).out, b...); return r }
func (r *rpc) number(n uint64) *rpc {
	r.out = binary.BigEndian.AppendUint64(append(r.out, 0xcf), n)
	return r
}

// call sends the request, and reads the header of the response.
func (r *rpc) call() *rpc {
	must(r.connection.Write(r.out))
	r.walk("", func(key string, text []byte, _ uint64) {
		if key == "Error" && len(text) > 0 {
			panic(string(text))
		}
	})
	return r
}

func (r *rpc) take(length int) []byte {
	taken := must(r.reader.Peek(length))
	r.reader.Discard(length)
	return taken
}

func (r *rpc) unsigned(length int) (n uint64) {
	for _, b := range r.take(length) {
		n = n<<8 | uint64(b)
	}
	return n
}

var rpcKeys = map[string]string{"Error": "Error", "Payload": "Payload", "Missing": "Missing", "Cursor": "Cursor"}

// walk reads one value, and visits the strings and numbers that are stored under one of rpcKeys.
func (r *rpc) walk(key string, visit func(key string, text []byte, number uint64)) {
	var text []byte
	var number uint64
	items, pairs := 0, 0
	switch kind := must(r.reader.ReadByte()); {
	case kind < 0x80:
		number = uint64(kind)
	case kind < 0x90:
		pairs = int(kind & 15)
	case kind < 0xa0:
		items = int(kind & 15)
	case kind < 0xc0:
		text = r.take(int(kind & 31))
	case kind >= 0xc4 && kind <= 0xc6:
		text = r.take(int(r.unsigned(1 << (kind - 0xc4))))
	case kind >= 0xcc && kind <= 0xd3:
		number = r.unsigned(1 << (kind & 3))
	case kind >= 0xd9 && kind <= 0xdb:
		text = r.take(int(r.unsigned(1 << (kind - 0xd9))))
	case kind == 0xdc || kind == 0xdd:
		items = int(r.unsigned(2 << (kind & 1)))
	case kind == 0xde || kind == 0xdf:
		pairs = int(r.unsigned(2 << (kind & 1)))
	}
	if key != "" {
		visit(key, text, number)
	}
	for ; items > 0; items-- {
		r.walk("", visit)
	}
	for ; pairs > 0; pairs-- {
		r.walk(rpcKeys[string(r.take(int(must(r.reader.ReadByte())&31)))], visit)
	}
}

func (d rpcDoor) subscribe(ctx context.Context, member int, topic string, handle func([]byte), gap func(uint64)) {
	r := d.connect(ctx, member)
	untilDone(ctx, func() {
		for cursor := []byte("oldest"); ; {
			r.begin("read-topic", 3).text("Topic").text(topic).text("From").bytes(cursor).text("Wait").number(25e9).call()
			isFirst := true
			r.walk("", func(key string, text []byte, number uint64) {
				switch {
				case key == "Cursor" && isFirst:
					cursor, isFirst = append(cursor[:0], text...), false
				case key == "Payload" && len(text) > 0:
					handle(text)
				case key == "Missing" && number > 0:
					gap(number)
				}
			})
		}
	})
}

func (d rpcDoor) publisher(ctx context.Context, member int, topic string, _ bool) func([][]byte) {
	r := d.connect(ctx, member)
	return func(payloads [][]byte) {
		r.begin("publish", 2).text("Topic").text(topic).text("Messages").list(len(payloads))
		for _, payload := range payloads {
			r.bytes(payload)
		}
		r.call().walk("", func(string, []byte, uint64) {})
	}
}

// ---- nats.go ----

type natsDoor struct{ isCentral, isJetStream bool }

func (d natsDoor) connect(ctx context.Context, member int) *nats.Conn {
	if d.isCentral {
		member = 0
	}
	connection := must(nats.Connect(host(member)+":4222", nats.Timeout(10*time.Second), nats.NoReconnect()))
	go func() {
		<-ctx.Done()
		connection.Close()
	}()
	return connection
}

func (d natsDoor) subscribe(ctx context.Context, member int, topic string, handle func([]byte), _ func(uint64)) {
	connection, receive := d.connect(ctx, member), func(message *nats.Msg) { handle(message.Data) }
	if d.isJetStream {
		must(must(connection.JetStream()).Subscribe(topic, receive, nats.OrderedConsumer(), nats.BindStream(topic)))
	} else {
		must(connection.Subscribe(topic, receive))
	}
	check(connection.Flush())
}

func (d natsDoor) publisher(ctx context.Context, member int, topic string, confirm bool) func([][]byte) {
	connection := d.connect(ctx, member)
	if !d.isJetStream {
		return func(payloads [][]byte) {
			for _, payload := range payloads {
				check(connection.Publish(topic, payload))
			}
			if confirm {
				check(connection.Flush())
			}
		}
	}
	stream := must(connection.JetStream())
	return func(payloads [][]byte) {
		pending := make([]nats.PubAckFuture, len(payloads))
		for i, payload := range payloads {
			pending[i] = must(stream.PublishAsync(topic, payload))
		}
		for _, acknowledgment := range pending {
			select {
			case <-acknowledgment.Ok():
			case err := <-acknowledgment.Err():
				panic(err)
			}
		}
	}
}
