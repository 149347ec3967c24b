//go:build linux

// This program compares topics with NATS, on one machine and across a cluster. Start it with `run`.
package main

import (
	"fmt"
	"log"
	"os"
	"runtime"
	"strconv"
	"strings"
	"time"
)

func main() {
	// Servers end with the thread that started them.
	runtime.LockOSThread()
	time.AfterFunc(15*time.Minute, func() { log.Fatal("timed out") })
	if len(os.Args) == 1 {
		suite()
		return
	}
	// Explore: KIND MEMBERS DOOR:MODE[,NAME=VALUE]...
	c := startCluster(os.Args[1], must(strconv.Atoi(os.Args[2])))
	defer c.stop()
	for _, text := range os.Args[3:] {
		switch name, rest, _ := strings.Cut(text, ":"); name {
		case "sleep":
			time.Sleep(must(time.ParseDuration(rest)))
		default:
			r := measure(c, c.door(name), parse(rest))
			fmt.Printf("%-7s %2d %-46s %8.0f/s server %7.2f client %6.2f us wire %5.2f lat %7.2f %7.2f ms lost %4.1f%% %s\n",
				c.kind, c.members, text, r.rate, r.serverCPU, r.clientCPU, r.wire, r.median, r.slow, 100*r.lost, r.detail)
		}
	}
}

func parse(text string) load {
	parts := strings.Split(text, ",")
	l := load{mode: parts[0], size: 100, publishers: 1, duration: 2 * time.Second}
	numbers := map[string]*int{"size": &l.size, "batch": &l.batch, "pubs": &l.publishers, "rate": &l.rate, "subs": &l.subscribers, "idle": &l.idle}
	for _, part := range parts[1:] {
		switch name, value, _ := strings.Cut(part, "="); {
		case numbers[name] != nil:
			*numbers[name] = must(strconv.Atoi(value))
		case name == "time":
			l.duration = must(time.ParseDuration(value))
		case name == "probe":
			l.hasProbe = true
		case name == "confirm":
			l.isConfirmed = true
		default:
			l.settings += part + "&"
		}
	}
	return l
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
