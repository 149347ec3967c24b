// This program overloads the leader of three servers with 64 kB writes. Start it with `run`.
package main

import (
	"context"
	"flag"
	"fmt"
	"math"
	"math/rand"
	"strings"
	"sync/atomic"
	"time"
)

var (
	only        = flag.String("only", "", "run the loads whose names contain this text")
	duration    = flag.Duration("time", 10*time.Second, "duration of each row")
	connections = flag.Int("connections", 2000, "maximum number of connections, each with one request in flight")
	noise       = make([]byte, 1<<20)
)

const heading = `The peak is the best rate of 4, 16 or 64 clients. Requests that are due while all connections are busy are not offered.
Recovery lasts until ten small writes in a row each take at most 10 ms more than twice their idle latency.

| Load | Peak/s | Target | Offered/s | Succeeded/s | Of peak | Refused | Failed | Peak RSS | Recovery | Lock |
| --- | --: | --: | --: | --: | --: | --: | --: | --: | --: | --- |`

type outcome int

const (
	failed outcome = iota
	refused
	succeeded
)

type writer func(key int, value []byte) (result outcome, isOpen bool)

// value varies, because rewriting a key's current value costs Thane much less.
func value(size int) []byte { return noise[rand.Intn(len(noise)-size):][:size] }

func main() {
	flag.Parse()
	rand.Read(noise)
	fmt.Println(heading)
	for _, s := range []system{
		thane("Thane writes", func(key int) string { return fmt.Sprint("PUT /v1/kv/", key) }),
		thane("Thane publishes", func(int) string { return "POST /v1/thane/topics/load/messages" }),
		etcd,
	} {
		if !strings.Contains(s.name, *only) {
			continue
		}
		var peak float64
		s.run(func(l leader) {
			for _, clients := range []int{4, 16, 64} {
				peak = math.Max(peak, l.offer(math.Inf(1), clients, *duration/4).rate)
			}
		})
		for _, factor := range []float64{1, 3, 10} {
			isKept := s.run(func(l leader) {
				_, idle := l.settle(time.Second)
				t := l.offer(factor*peak, *connections, *duration)
				recovery, _ := l.settle(2*idle + 10*time.Millisecond)
				// The holder needs one more renewal to notice a lost lock.
				time.Sleep(2 * time.Second)
				fmt.Printf("| %s | %.0f | %.0fx | %.0f (%.1fx) | %.0f | %.0f%% | %d | %d | %d MB | %s | ", s.name, peak, factor,
					t.offered, t.offered/peak, t.rate, 100*t.rate/peak, t.refused, t.failed, l.peakMB(), recovery)
			})
			fmt.Println(map[bool]string{true: "kept", false: "**lost**"}[isKept], "|")
		}
	}
}

type totals struct {
	offered, rate   float64
	refused, failed int64
}

// offer writes to 16 keys on a fixed schedule, and then hangs up. An infinite rate is a closed loop.
func (l leader) offer(rate float64, maxClients int, length time.Duration) totals {
	ctx, hangUp := context.WithTimeout(context.Background(), length+time.Second)
	defer hangUp()
	keys := make(chan int)
	defer close(keys)
	var counts [3]atomic.Int64
	clients, offered := 0, 0.0
	for due, started := 0, time.Now(); time.Since(started) < length; due++ {
		time.Sleep(time.Duration(float64(due)/rate*1e9) - time.Since(started))
		select {
		case keys <- due % 16:
		default:
			if clients < maxClients {
				clients++
				go func(key int) {
					for write, more := l.client(ctx), true; more; key, more = <-keys {
						counts[write(key, value(64000))].Add(1)
					}
				}(due % 16)
			} else if math.IsInf(rate, 1) {
				keys <- due % 16
			} else {
				continue
			}
		}
		offered++
	}
	return totals{offered / length.Seconds(), float64(counts[succeeded].Load()) / length.Seconds(), counts[refused].Load(), counts[failed].Load()}
}

// settle returns the time until the first of ten consecutive small writes within the limit, and their mean latency.
func (l leader) settle(limit time.Duration) (string, time.Duration) {
	ctx, hangUp := context.WithTimeout(context.Background(), time.Minute)
	defer hangUp()
	write, started := l.client(ctx), time.Now()
	var waited, sum time.Duration
	for streak := 0; ctx.Err() == nil; time.Sleep(50 * time.Millisecond) {
		sent := time.Now()
		if write(16, value(10)) != succeeded || time.Since(sent) > limit {
			streak, sum, waited = 0, 0, time.Since(started)
		} else if streak, sum = streak+1, sum+time.Since(sent); streak == 10 {
			return fmt.Sprintf("%.1f s", waited.Seconds()), sum / 10
		}
	}
	return "over 60 s", 0
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
