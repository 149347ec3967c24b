//go:build linux

package main

import (
	"fmt"
	"os"
	"os/exec"
	"sort"
	"strings"
)

const legend = `Thane through its Go client, against %s through nats.go. The publisher is on the first member, and every member has a
subscriber. In memory, NATS is a full mesh of the same size, which retains nothing. On disk it is JetStream with up to three replicas.
"Central" is one NATS server for all clients. CPU is that of servers and clients together, in microseconds per delivered message.
"Wire" is the bytes between members per delivered byte. Latency is the median, in milliseconds. Ratios are Thane / NATS.
"Missing" includes messages that had not arrived 20 s after the last publish, which can happen on a busy machine.

| Members | Load | Thane msg/s | Ratio | To central | Thane CPU | Ratio | Thane wire | NATS wire | Thane latency | Ratio | Missing |
| --: | --- | --: | --: | --: | --: | --: | --: | --: | --: | --: | --: |
`

// figure is a line of the summary. It collects one ratio from each of its rows.
type figure struct {
	name, target string
	value        func(result) float64
	ratios       []float64
}

func rate(r result) float64    { return r.rate }
func latency(r result) float64 { return r.median }
func wire(r result) float64    { return r.wire }

var (
	batchRate    = &figure{name: "Rate among 3 and 10 members, in batches of 100 B to 32 kB", target: "at least 1.1", value: rate}
	singleRate   = &figure{name: "Rate of single messages, each confirmed", target: "at least 1.1", value: rate}
	asyncRate    = &figure{name: "Rate of single messages, without waiting", target: "at least 1.2", value: rate}
	agentRate    = &figure{name: "Rate through one agent", target: "at least 1.0", value: rate}
	initRate     = &figure{name: "Rate from `thane init`, against JetStream", target: "at least 1.5", value: rate}
	pacedLatency = &figure{name: "Latency at 20 messages a second", target: "at most 1.2", value: latency}
	quietLatency = &figure{name: "Latency of a quiet topic beside a busy one", target: "at most 3", value: latency}
	singleWire   = &figure{name: "Bytes on the wire for single messages of 500 B", target: "at most 1.2", value: wire}
)

type row struct {
	name, load string
	figures    []*figure
}

func in(figures ...*figure) []*figure { return figures }

// Floods retain by size alone, so that a subscriber within the window never falls out of the history.
var clusterRows = []row{
	{"100 B, batches", "flood,keep=1000000", in(batchRate)},
	{"1 kB, batches", "flood,size=1000,keep=1000000", in(batchRate)},
	{"32 kB, batches", "flood,size=32000", in(batchRate)},
	{"500 B, one by one", "flood,size=500,batch=1,confirm,time=3s", in(singleRate, singleWire)},
	{"500 B, one by one without waiting", "flood,size=500,batch=1,keep=1000000", in(asyncRate)},
	{"100 B, 20 a second", "paced,rate=20,time=3s", in(pacedLatency)},
	{"2 kB, 100 a second", "paced,rate=100,size=2000", nil},
	{"500 B, 100 a second, one subscriber", "paced,rate=100,size=500,subs=1", nil},
	{"a quiet topic beside 900 B, one by one", "flood,size=900,batch=1,confirm,probe,time=3s", in(quietLatency)},
}

func suite() {
	fmt.Printf(legend, strings.TrimSpace(string(must(exec.Command(os.Getenv("NATS_SERVER"), "--version").Output()))))
	compare(1, "thane", "nats", []row{
		{"1 publisher, batches of 1", "loop", in(agentRate)},
		{"64 publishers, batches of 1", "loop,pubs=64", in(agentRate)},
		{"1 publisher, batches of 100", "loop,batch=100", in(agentRate)},
		{"64 publishers, batches of 100", "loop,pubs=64,batch=100", in(agentRate)},
		{"batches of 1, beside 200 idle subscribers", "loop,idle=200", in(agentRate)},
	})
	compare(1, "disk", "js", []row{
		{"disk: 64 publishers, batches of 1", "loop,pubs=64", nil},
		{"disk: 1 publisher, batches of 100", "loop,batch=100", nil},
	})
	compare(3, "thane", "nats", clusterRows)
	// The JetStream publisher waits after each batch, so Thane's does too.
	compare(3, "init", "js", []row{
		{"`thane init`: 100 B, batches", "flood,confirm,keep=1000000", in(initRate)},
		{"`thane init`: 1 kB, batches", "flood,confirm,size=1000,keep=1000000", in(initRate)},
		{"`thane init`: 2 kB, 100 a second", "paced,confirm,rate=100,size=2000", nil},
	})
	compare(10, "thane", "nats", clusterRows)

	fmt.Println("\n| Thane / NATS | Lowest | Highest | Target |\n| --- | --: | --: | --- |")
	for _, f := range in(batchRate, singleRate, asyncRate, agentRate, initRate, pacedLatency, quietLatency, singleWire) {
		sort.Float64s(f.ratios)
		fmt.Printf("| %s | %.2f | %.2f | %s |\n", f.name, f.ratios[0], f.ratios[len(f.ratios)-1], f.target)
	}
}

func compare(members int, ourKind, theirKind string, rows []row) {
	ours, theirs := startCluster(ourKind, members), startCluster(theirKind, members)
	var lines [][2]result
	for _, row := range rows {
		lines = append(lines, [2]result{measure(ours, ours.door("go"), parse(row.load)), measure(theirs, theirs.door("nats"), parse(row.load))})
	}
	ours.stop()
	theirs.stop()
	var central *cluster
	if members > 1 && theirKind == "nats" {
		central = startCluster("central", members)
		defer central.stop()
	}
	for at, row := range rows {
		l, us, them := parse(row.load), lines[at][0], lines[at][1]
		for _, f := range row.figures {
			f.ratios = append(f.ratios, f.value(us)/f.value(them))
		}
		cell := func(isShown bool, format string, value float64) string {
			if !isShown {
				return "–"
			}
			return fmt.Sprintf(format, value)
		}
		hasRate, hasLatency, toCentral := l.mode != "paced" && !l.hasProbe, l.mode != "flood" || l.hasProbe, "–"
		if hasRate && central != nil {
			toCentral = fmt.Sprintf("%.2f", us.rate/measure(central, central.door("nats"), l).rate)
		}
		cpu := us.serverCPU + us.clientCPU
		fmt.Println("|", strings.Join([]string{
			fmt.Sprint(members), row.name, cell(hasRate, "%.0f", us.rate), cell(hasRate, "%.2f", us.rate/them.rate), toCentral,
			fmt.Sprintf("%.1f", cpu), fmt.Sprintf("%.2f", cpu/(them.serverCPU+them.clientCPU)),
			cell(members > 1, "%.2f", us.wire), cell(members > 1, "%.2f", them.wire),
			cell(hasLatency, "%.2f", us.median), cell(hasLatency, "%.2f", us.median/them.median), fmt.Sprintf("%.1f%%", 100*us.lost),
		}, " | "), "|")
	}
}
