//go:build linux

package thane_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"thane"
)

// behindProxy returns a client of the -dev agent. The proxy forwards a request if intercept returns false.
func behindProxy(t *testing.T, intercept func(http.ResponseWriter, *http.Request) bool) *thane.Client {
	proxy := httputil.NewSingleHostReverseProxy(must(url.Parse(dev.url())))
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !intercept(w, r) {
			proxy.ServeHTTP(w, r)
		}
	}))
	t.Cleanup(server.Close)
	return must(thane.New(thane.Config{Address: server.URL, Logf: func(string, ...any) {}}))
}

func requireStreams(t *testing.T) {
	response := must(http.Get(dev.url() + "/v1/thane/topics/any/stream"))
	defer response.Body.Close()
	if response.StatusCode == http.StatusNotFound {
		t.Skip("the agent has no topic streams")
	}
}

func TestConcurrentPublishersKeepTheirOrderWithAndWithoutStreams(t *testing.T) {
	settle()
	const publishers, count = 4, 500
	for topic, client := range map[string]*thane.Client{
		"over-tls":  a.Client,
		"over-unix": must(thane.New(thane.Config{Address: dev.unix()})),
		"stripped": behindProxy(t, func(_ http.ResponseWriter, r *http.Request) bool {
			r.Header.Del("Upgrade")
			return false
		}),
		"at-limit": behindProxy(t, func(w http.ResponseWriter, r *http.Request) bool {
			isStream := r.Header.Get("Upgrade") != ""
			if isStream {
				w.WriteHeader(http.StatusTooManyRequests)
			}
			return isStream
		}),
	} {
		check(client.CreateTopic(ctx, topic, nil))
		flushed := make(chan error)
		for id := 0; id < publishers; id++ {
			go func(id int) {
				for i := 0; i < count; i++ {
					publish := client.PublishAsync
					if i%100 == 50 {
						publish = client.Publish
					}
					check(publish(ctx, topic, []byte(fmt.Sprint(id, i))))
				}
				flushed <- client.Flush(ctx, topic)
			}(id)
		}
		for id := 0; id < publishers; id++ {
			check(receive(t, flushed))
		}
		var next [publishers]int
		for _, message := range read(t, client, topic, thane.SubscribeOptions{OnGap: rejectGap}, publishers*count) {
			id := message.Payload[0] - '0'
			equal(t, string(message.Payload), fmt.Sprint(id, next[id]))
			next[id]++
		}
	}
}

func TestAStreamReplacesRequests(t *testing.T) {
	settle()
	requireStreams(t)
	check(dev.CreateTopic(ctx, "streamed", nil))
	var requests atomic.Int32
	client := behindProxy(t, func(http.ResponseWriter, *http.Request) bool {
		requests.Add(1)
		return false
	})
	messages, _ := subscribe(t, client, "streamed", thane.SubscribeOptions{})
	for _, payload := range []string{"1", "", strings.Repeat("x", 1<<20)} {
		check(client.Publish(ctx, "streamed", []byte(payload)))
		equal(t, string(receive(t, messages).Payload), payload)
	}
	equal(t, requests.Load(), 2)
}

func TestFlushReportsAFailureAndNothingIsPublishedAfterIt(t *testing.T) {
	settle()
	client, warnings := dev.logged()
	check(client.PublishAsync(ctx, "flushed", []byte("1")))
	receive(t, warnings)
	waitFor("a rejection", func() bool { return client.PublishAsync(ctx, "flushed", []byte("2")) != nil })
	check(client.CreateTopic(ctx, "flushed", nil))
	failsWith(t, client.Flush(ctx, "flushed"), thane.ErrNotFound)
	check(client.PublishAsync(ctx, "flushed", []byte("3")))
	check(client.Flush(ctx, "flushed"))
	equal(t, payloads(read(t, client, "flushed", thane.SubscribeOptions{}, 1)), "3")
}

func TestABlockedTopicPushesBackAloneAndIsInDoubtWhenItsStreamBreaks(t *testing.T) {
	settle()
	broken := make(chan struct{})
	client := behindProxy(t, func(w http.ResponseWriter, r *http.Request) bool {
		if !strings.Contains(r.URL.Path, "/blocked/") {
			return false
		}
		connection, _, err := w.(http.Hijacker).Hijack()
		check(err)
		defer connection.Close()
		fmt.Fprint(connection, "HTTP/1.1 101 OK\r\nConnection: Upgrade\r\nUpgrade: thane-topic/1\r\n\r\n\x00\x00\x00\x00\x00")
		<-broken
		return true
	})
	large := make([]byte, 1<<20)
	for i := 0; i < 2; i++ {
		check(client.PublishAsync(ctx, "blocked", large))
	}
	brief, cancel := context.WithTimeout(ctx, time.Second/2)
	defer cancel()
	// There is room for a third message once the first is in flight.
	_ = client.PublishAsync(brief, "blocked", large)
	failsWith(t, client.PublishAsync(brief, "blocked", large), thane.ErrUnavailable)

	check(client.CreateTopic(ctx, "free", nil))
	publish(client, "free", "1")
	close(broken)
	failsWith(t, client.Flush(ctx, "blocked"), thane.ErrInDoubt)
}

func TestAPublisherSurvivesARestartBetweenCalls(t *testing.T) {
	settle()
	check(a.CreateTopic(ctx, "restarted", nil))
	publish(a.Client, "restarted", "1")
	a.whileKilled(func() {})
	settle()
	publish(a.Client, "restarted", "2")
	equal(t, payloads(read(t, a.Client, "restarted", thane.SubscribeOptions{}, 2)), "12")
}

func TestSavingPerBatchResumesWithinABatchOnAnotherAgent(t *testing.T) {
	settle()
	options := thane.SubscribeOptions{CursorFile: filepath.Join(t.TempDir(), "cursor"), SavePerBatch: true, OnGap: rejectGap}
	check(a.CreateTopic(ctx, "per-batch", nil))
	check(a.PublishMany(ctx, "per-batch", [][]byte{{'1'}, {'2'}, {'3'}, {'4'}}))
	read(t, b.Client, "per-batch", thane.SubscribeOptions{}, 4)
	failsWith(t, a.Subscribe(ctx, "per-batch", options, func(message thane.Message) error {
		_, err := os.Stat(options.CursorFile)
		failsWith(t, err, os.ErrNotExist)
		if message.Payload[0] == '3' {
			return errEnough
		}
		return nil
	}), errEnough)
	equal(t, payloads(read(t, b.Client, "per-batch", options, 2)), "34")
}
