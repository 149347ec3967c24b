//go:build linux

// This program compares the Go client with NATS, from publisher to subscriber. Run it with measure.sh.
package main

import (
	"context"
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"log"
	"math/rand"
	"net"
	"os"
	"os/exec"
	"sort"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/nats-io/nats.go"
	"thane"
)

const payloadBytes = 100

const legend = `One server, one subscriber, %d-byte messages, %v per run. Each publisher has a separate connection, and sends its next
batch once the previous batch is acknowledged and has reached the subscriber. Latency is the median from publisher to subscriber.

Thane, memory   acknowledges once the message is in the topic, which retains it.
NATS, memory    is core NATS, which neither retains nor acknowledges. A flush confirms that the server has read the batch.
Thane, disk     has -data-dir, and acknowledges after syncing the message to disk.
NATS, disk      is JetStream with file storage, which acknowledges each message without waiting for a sync.

| Storage | Publishers | Batch | Thane msg/s | NATS msg/s | Thane / NATS | Thane latency | NATS latency | Thane / NATS |
| --- | --- | --- | --- | --- | --- | --- | --- | --- |
`

var (
	duration = flag.Duration("time", 3*time.Second, "duration of each of the 20 runs")
	ctx      = context.Background()
	epoch    = time.Now()
)

// broker is a server under test. Both methods open a connection, which lasts until the context ends.
type broker interface {
	// subscribe creates a topic, and calls handle for each message, from one goroutine.
	subscribe(ctx context.Context, topic string, handle func([]byte))
	// publisher returns a function that publishes a batch and waits for its acknowledgment.
	publisher(ctx context.Context, topic string) func([][]byte)
}

func main() {
	flag.Parse()
	if flag.NArg() != 1 {
		log.Fatal("usage: measure.sh [-time=3s] THANE_BINARY")
	}
	limit := 20**duration + 25*time.Second
	time.AfterFunc(limit, func() { log.Fatalf("timed out after %v: a server has stalled or lost a message", limit) })

	fmt.Printf(legend, payloadBytes, *duration)
	var writes string
	for _, storage := range []string{"memory", "disk"} {
		writes += compare(storage)
	}
	fmt.Print("\nHTTP requests per second, with 64 connections and no subscriber:\n\n",
		"| Storage | Publish | Store write | Publish / store write |\n| --- | --- | --- | --- |\n", writes)
}

// compare prints the rows for one kind of storage, and returns its row for the table of HTTP requests.
func compare(storage string) string {
	// A random loopback address keeps the ports apart from other servers on this machine.
	random := rand.New(rand.NewSource(time.Now().UnixNano()))
	host := fmt.Sprintf("127.249.%d.%d", random.Intn(256), 1+random.Intn(254))
	agent, server := thaneBroker(host+":8500"), natsBroker{host + ":4222", storage == "disk"}
	agentFlags := []string{"agent", "-node=bench", "-bind=" + host + ":7946", "-rpc-addr=" + host + ":7373", "-http-addr=" + string(agent)}
	serverFlags := []string{"--addr", host, "--port", "4222"}
	if storage == "disk" {
		directory := must(os.MkdirTemp("", "data-"))
		defer os.RemoveAll(directory)
		agentFlags = append(agentFlags, "-data-dir="+directory+"/thane")
		serverFlags = append(serverFlags, "--jetstream", "--store_dir", directory+"/nats")
	}
	defer start(string(agent), flag.Arg(0), agentFlags)()
	defer start(server.address, "nats-server", serverFlags)()

	// The largest load fits into the 10,000 messages that a topic retains.
	for _, load := range []struct{ publishers, batch int }{{1, 1}, {64, 1}, {1, 100}, {64, 100}} {
		rate, latency := measure(agent, load.publishers, load.batch)
		natsRate, natsLatency := measure(server, load.publishers, load.batch)
		fmt.Printf("| %s | %d | %d | %.0f | %.0f | %.2f | %.2f ms | %.2f ms | %.2f |\n",
			storage, load.publishers, load.batch, rate, natsRate, rate/natsRate, latency, natsLatency, latency/natsLatency)
	}

	payload := make([]byte, payloadBytes)
	check(agent.connect().CreateTopic(ctx, "http", nil))
	publishes := repeat(64, func(int) func() {
		client := agent.connect()
		return func() { check(client.Publish(ctx, "http", payload)) }
	})
	puts := repeat(64, func(id int) func() {
		client, key := agent.connect(), fmt.Sprint("key-", id)
		return func() { check(client.Store.Put(ctx, key, payload)) }
	})
	return fmt.Sprintf("| %s | %.0f | %.0f | %.2f |\n", storage, publishes, puts, publishes/puts)
}

// start starts a server and waits until it listens. It returns a function that stops the server.
func start(address, program string, flags []string) func() {
	command := exec.Command(program, flags...)
	output := must(os.CreateTemp("", "log-"))
	defer os.Remove(output.Name())
	defer output.Close()
	command.Stdout, command.Stderr, command.SysProcAttr = output, output, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	check(command.Start())
	for deadline := time.Now().Add(10 * time.Second); ; time.Sleep(50 * time.Millisecond) {
		if connection, err := net.Dial("tcp", address); err == nil {
			connection.Close()
			return func() {
				check(command.Process.Kill())
				must(command.Process.Wait())
			}
		} else if time.Now().After(deadline) {
			log.Fatalf("%s did not start: %v\n%s", program, err, must(os.ReadFile(output.Name())))
		}
	}
}

// measure returns the delivered messages per second, and their median latency in milliseconds.
func measure(b broker, publishers, batch int) (rate, latency float64) {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	topic := fmt.Sprintf("load-%d-%d", publishers, batch)
	var latencies []time.Duration
	counts, delivered := make([]int, publishers), make([]chan struct{}, publishers)
	// A payload starts with its publisher and the time at which it was sent.
	b.subscribe(ctx, topic, func(payload []byte) {
		latencies = append(latencies, time.Since(epoch)-time.Duration(binary.BigEndian.Uint64(payload[1:])))
		id := payload[0]
		if counts[id]++; counts[id]%batch == 0 {
			delivered[id] <- struct{}{}
		}
	})
	batches := repeat(publishers, func(id int) func() {
		delivered[id] = make(chan struct{}, 1)
		publish, payload, payloads := b.publisher(ctx, topic), make([]byte, payloadBytes), make([][]byte, batch)
		payload[0] = byte(id)
		for i := range payloads {
			payloads[i] = payload
		}
		return func() {
			binary.BigEndian.PutUint64(payload[1:], uint64(time.Since(epoch)))
			publish(payloads)
			<-delivered[id]
		}
	})
	sort.Slice(latencies, func(i, j int) bool { return latencies[i] < latencies[j] })
	return batches * float64(batch), latencies[len(latencies)/2].Seconds() * 1000
}

// repeat prepares one step for each worker, repeats the steps concurrently, and returns the steps per second.
func repeat(workers int, prepare func(id int) func()) float64 {
	steps := make([]func(), workers)
	for id := range steps {
		steps[id] = prepare(id)
		steps[id]() // The first step opens the connection, so it does not count toward the rate.
	}
	var count atomic.Int64
	var running sync.WaitGroup
	started := time.Now()
	for _, step := range steps {
		running.Add(1)
		go func(step func()) {
			defer running.Done()
			for time.Since(started) < *duration {
				step()
				count.Add(1)
			}
		}(step)
	}
	running.Wait()
	return float64(count.Load()) / time.Since(started).Seconds()
}

// thaneBroker is the HTTP address of an agent.
type thaneBroker string

func (b thaneBroker) connect() *thane.Client {
	return must(thane.New(thane.Config{Address: "http://" + string(b)}))
}

func (b thaneBroker) subscribe(ctx context.Context, topic string, handle func([]byte)) {
	client := b.connect()
	check(client.CreateTopic(ctx, topic, nil))
	go func() {
		options := thane.SubscribeOptions{OnGap: func(gap thane.Gap) error { return errors.New(gap.Detail) }}
		err := client.Subscribe(ctx, topic, options, func(message thane.Message) error {
			handle(message.Payload)
			return nil
		})
		if ctx.Err() == nil {
			log.Fatal(err)
		}
	}()
}

func (b thaneBroker) publisher(ctx context.Context, topic string) func([][]byte) {
	client := b.connect()
	return func(payloads [][]byte) {
		if len(payloads) == 1 {
			check(client.Publish(ctx, topic, payloads[0]))
		} else {
			check(client.PublishMany(ctx, topic, payloads))
		}
	}
}

type natsBroker struct {
	address     string
	isJetStream bool
}

func (b natsBroker) connect(ctx context.Context) *nats.Conn {
	connection := must(nats.Connect(b.address))
	go func() {
		<-ctx.Done()
		connection.Close()
	}()
	return connection
}

func (b natsBroker) subscribe(ctx context.Context, topic string, handle func([]byte)) {
	connection, receive := b.connect(ctx), func(message *nats.Msg) { handle(message.Data) }
	if b.isJetStream {
		// Like a Thane subscriber, an ordered consumer tracks its own position and acknowledges nothing.
		stream := must(connection.JetStream())
		must(stream.AddStream(&nats.StreamConfig{Name: topic, Storage: nats.FileStorage, MaxMsgs: 10_000}))
		must(stream.Subscribe(topic, receive, nats.OrderedConsumer()))
	} else {
		must(connection.Subscribe(topic, receive))
	}
	check(connection.Flush())
}

func (b natsBroker) publisher(ctx context.Context, topic string) func([][]byte) {
	connection := b.connect(ctx)
	if !b.isJetStream {
		return func(payloads [][]byte) {
			for _, payload := range payloads {
				check(connection.Publish(topic, payload))
			}
			check(connection.Flush())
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
				log.Fatal(err)
			}
		}
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
