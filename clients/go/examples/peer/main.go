// Peer registers itself, finds its peers, elects a leader and follows a key. Run several: go run . PORT
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"time"

	"thane"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	port := os.Args[1]
	report := func(subject string, state any) error {
		_, err := fmt.Printf("%s %s: %v\n", port, subject, state)
		return err
	}
	client := must(thane.New(thane.Config{}))
	registration := must(client.Services.Register(ctx, thane.Service{Name: "peer", Port: must(strconv.Atoi(port))}))
	defer registration.Deregister(context.Background())

	// Each task runs until Ctrl-C, SIGTERM or a permanent error.
	end := func(err error) {
		if ctx.Err() == nil {
			log.Fatal(err)
		}
	}
	go func() {
		end(client.Services.Watch(ctx, "peer", func(peers []thane.Instance) error { return report("peers", len(peers)) }))
	}()
	go func() {
		end(client.Keys.Watch(ctx, "config/color", func(key thane.Change) error { return report("color", string(key.Value)) }))
	}()
	go func() {
		end(client.WatchHolder(ctx, "peer-leader", func(holder thane.Holder) error { return report("leader", holder.Value) }))
	}()
	for {
		lock, err := client.Lock(ctx, "peer-leader", thane.LockOptions{Lease: 10 * time.Second, Value: port})
		if err != nil {
			end(err)
			return
		}
		report("role", "leader")
		select { // Do the leader's work until then.
		case <-lock.Context().Done():
		case <-ctx.Done():
		}
		report("role", "follower")
		lock.Release(context.Background())
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
