//go:build linux

package main

import (
	"context"
	"encoding/hex"
	"fmt"
	"math/rand"
	"os"
	"sort"
	"strconv"
	"sync"
	"sync/atomic"
	"time"
)

// windowBytes is how far a flood may be ahead of the slowest subscriber. Neither system loses messages within it.
const windowBytes = 8 << 20

// load is a workload. Its mode is one of:
//
//	flood   batches as fast as the window allows
//	open    the same without a window
//	write   the same without subscribers
//	paced   single messages at a fixed rate
//	loop    each publisher waits until its batch is confirmed and delivered
type load struct {
	mode, settings                string
	size, batch, publishers, rate int
	subscribers, idle             int
	// hasProbe measures a quiet topic on the side.
	hasProbe bool
	// isConfirmed makes a publisher wait for its server after each batch. With JetStream, it always does.
	isConfirmed bool
	duration    time.Duration
}

type result struct {
	// rate counts messages that every subscriber has received. CPU is in microseconds per delivery, and latency in milliseconds.
	rate, serverCPU, clientCPU, wire, median, slow, lost float64
	detail                                               string
}

var (
	epoch  = time.Now()
	topics = 0
	// Payloads are random letters and digits, like the IDs and tokens in real messages.
	letters = func() []byte {
		text := make([]byte, 4<<20)
		for i := range text {
			text[i] = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789"[rand.Intn(62)]
		}
		return text
	}()
)

// fill writes each payload: its publisher, the time, and random text.
func fill(payloads [][]byte, publisher int) {
	now := time.Since(epoch)
	stamp := hex.EncodeToString([]byte{byte(publisher), byte(now >> 40), byte(now >> 32), byte(now >> 24), byte(now >> 16), byte(now >> 8), byte(now)})
	at := rand.Intn(len(letters) / 2)
	for _, payload := range payloads {
		at += copy(payload[copy(payload, stamp):], letters[at:])
	}
}

func age(payload []byte) float64 {
	return float64(time.Since(epoch)-time.Duration(must(strconv.ParseInt(string(payload[2:14]), 16, 64)))) / 1e6
}

type samples struct {
	lock   sync.Mutex
	values []float64
}

func (s *samples) add(value float64) {
	s.lock.Lock()
	defer s.lock.Unlock()
	s.values = append(s.values, value)
}

func (s *samples) quantile(share float64) float64 {
	s.lock.Lock()
	defer s.lock.Unlock()
	if len(s.values) == 0 {
		return 0
	}
	sort.Float64s(s.values)
	return s.values[int(share*float64(len(s.values)-1))]
}

func newTopic(c *cluster, settings string) string {
	topics++
	topic := fmt.Sprint("topic-", topics)
	c.create(topic, settings)
	return topic
}

func buffers(count, size int) [][]byte {
	payloads := make([][]byte, count)
	for i := range payloads {
		payloads[i] = make([]byte, size)
	}
	return payloads
}

func measure(c *cluster, d door, l load) (r result) {
	ctx, stop := context.WithCancel(context.Background())
	topic := newTopic(c, l.settings)
	defer c.remove(topic)
	defer stop()
	if l.subscribers == 0 && l.mode != "write" {
		l.subscribers = c.members
	}
	if l.batch == 0 {
		l.batch = 1
		if l.mode != "paced" && l.mode != "loop" {
			l.batch = (100<<10)/l.size + 1
		}
	}
	if l.idle > 0 {
		other := newTopic(c, "")
		for i := 0; i < l.idle; i++ {
			d.subscribe(ctx, 0, other, func([]byte) {}, func(uint64) {})
		}
	}

	var latencies, probeLatencies, probeWaits samples
	var published, lost atomic.Int64
	received := make([]atomic.Int64, l.subscribers)
	delivered := make([]chan struct{}, l.publishers)
	for id := range delivered {
		delivered[id] = make(chan struct{}, 1)
	}
	for i := range received {
		count, byPublisher := &received[i], make([]int, l.publishers)
		// Subscribers are placed from the last member backward, and the publisher is on the first.
		member := c.members - 1 - i%c.members
		d.subscribe(ctx, member, topic, func(payload []byte) {
			number := count.Add(1)
			if (l.mode == "paced" || number%97 == 1) && (member > 0 || c.members == 1) {
				latencies.add(age(payload))
			}
			if l.mode == "loop" {
				id := must(strconv.ParseInt(string(payload[:2]), 16, 64))
				if byPublisher[id]++; byPublisher[id]%l.batch == 0 {
					delivered[id] <- struct{}{}
				}
			}
		}, func(missing uint64) {
			count.Add(int64(missing))
			lost.Add(int64(missing))
		})
	}
	slowest := func() int64 {
		least := published.Load()
		for i := range received {
			if count := received[i].Load(); count < least {
				least = count
			}
		}
		return least
	}
	publishers := make([]func([][]byte), l.publishers)
	for id := range publishers {
		publishers[id] = d.publisher(ctx, id%c.members, topic, l.isConfirmed || l.mode == "loop" || l.mode == "write")
	}
	var probe func([][]byte)
	if l.hasProbe {
		quiet := newTopic(c, "")
		d.subscribe(ctx, c.members-1, quiet, func(payload []byte) { probeLatencies.add(age(payload)) }, func(uint64) {})
		probe = d.publisher(ctx, 0, quiet, true)
	}
	time.Sleep(300 * time.Millisecond)

	names := []string{"streams_dialed", "topic_posts_taken", "topic_posts_again", "topic_posts_caught_up", "probes_failed", "suspect_accepted"}
	counters, wire := c.counters(names...), c.wire()
	before := make([]float64, len(c.processes))
	for i, process := range c.processes {
		before[i] = cpu(process.Process.Pid)
	}
	ownCPU, started := cpu(os.Getpid()), time.Now()
	var running sync.WaitGroup
	for id, publish := range publishers {
		running.Add(1)
		go func(id int, publish func([][]byte)) {
			defer running.Done()
			payloads := buffers(l.batch, l.size)
			for step := 0; time.Since(started) < l.duration; step++ {
				if l.mode == "paced" {
					turn := time.Duration(step*l.publishers+id) * time.Duration(l.batch) * time.Second / time.Duration(l.rate)
					time.Sleep(time.Until(started.Add(turn)))
				}
				if l.mode == "flood" && (published.Load()-slowest())*int64(l.size+64) > windowBytes {
					time.Sleep(time.Millisecond)
					continue
				}
				fill(payloads, id)
				published.Add(int64(l.batch))
				publish(payloads)
				if l.mode == "loop" {
					<-delivered[id]
				}
			}
		}(id, publish)
	}
	for payload := buffers(1, 100); l.hasProbe && time.Since(started) < l.duration; time.Sleep(100 * time.Millisecond) {
		fill(payload, 0)
		probe(payload)
		probeWaits.add(age(payload[0]))
	}
	running.Wait()
	for deadline := time.Now().Add(20 * time.Second); slowest() < published.Load() && time.Now().Before(deadline); {
		time.Sleep(time.Millisecond)
	}
	elapsed, deliveries := time.Since(started).Seconds(), -float64(lost.Load())
	// Gossip continues for a moment after the last delivery.
	time.Sleep(200 * time.Millisecond)
	for i := range received {
		deliveries += float64(received[i].Load())
	}
	messages := float64(published.Load())
	if l.subscribers == 0 {
		deliveries, r.rate = messages, messages/elapsed
	} else {
		r.rate, r.lost = deliveries/float64(l.subscribers)/elapsed, 1-deliveries/messages/float64(l.subscribers)
	}
	r.clientCPU = (cpu(os.Getpid()) - ownCPU) / deliveries
	for i, process := range c.processes {
		spent := cpu(process.Process.Pid) - before[i]
		r.serverCPU += spent / deliveries
		if i < 2 || i == len(c.processes)-1 {
			r.detail += fmt.Sprintf(" cpu[%d]=%.2f", i, spent/messages)
		}
	}
	if c.members > 1 {
		remote := deliveries
		if l.subscribers >= c.members && c.kind != "central" {
			remote *= float64(c.members-1) / float64(c.members)
		}
		r.wire = (c.wire() - wire) / remote / float64(l.size)
	}
	r.median, r.slow = latencies.quantile(0.5), latencies.quantile(0.99)
	if l.hasProbe {
		time.Sleep(time.Second)
		r.median, r.slow = probeLatencies.quantile(0.5), probeLatencies.quantile(0.99)
		r.detail += fmt.Sprintf(" quiet: sent=%d came=%d wait=%.1f/%.1f", len(probeWaits.values), len(probeLatencies.values),
			probeWaits.quantile(0.5), probeWaits.quantile(1))
	}
	for at, sum := range c.counters(names...) {
		if sum > counters[at] && c.members > 1 {
			r.detail += fmt.Sprintf(" %s=%.0f", names[at], sum-counters[at])
		}
	}
	return r
}
