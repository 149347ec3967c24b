//go:build linux

package thane_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"thane"
)

const (
	// longLease is for locks that must survive any stall of the machine.
	longLease = 10 * time.Minute
	// shortLease is for locks whose lease must run out during the test.
	shortLease = 6 * time.Second
)

var errEnough = errors.New("enough messages")

func watch(t *testing.T, keys thane.Keys, prefix string) (<-chan thane.Change, <-chan error) {
	return follow(t, func(ctx context.Context, handle func(thane.Change) error) error {
		return keys.Watch(ctx, prefix, handle)
	})
}

func subscribe(t *testing.T, client *thane.Client, topic string, options thane.SubscribeOptions) (<-chan thane.Message, <-chan error) {
	return follow(t, func(ctx context.Context, handle func(thane.Message) error) error {
		return client.Subscribe(ctx, topic, options, handle)
	})
}

// read returns the next messages of a topic. It does not acknowledge the last one.
func read(t *testing.T, client *thane.Client, topic string, options thane.SubscribeOptions, count int) (messages []thane.Message) {
	t.Helper()
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	failsWith(t, client.Subscribe(ctx, topic, options, func(message thane.Message) error {
		if messages = append(messages, message); len(messages) == count {
			return errEnough
		}
		return nil
	}), errEnough)
	return messages
}

// publish publishes each byte as a message.
func publish(client *thane.Client, topic, payloads string) {
	for _, payload := range []byte(payloads) {
		check(client.Publish(ctx, topic, []byte{payload}))
	}
}

func payloads(messages []thane.Message) (joined string) {
	for _, message := range messages {
		joined += string(message.Payload)
	}
	return joined
}

func rejectGap(gap thane.Gap) error { return fmt.Errorf("unexpected gap: %+v", gap) }

func lock(client *thane.Client, name string, lease time.Duration) *thane.Lock {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	return must(client.Lock(ctx, name, thane.LockOptions{Lease: lease}))
}

func waitForWaiters(name string, count int) {
	waitFor("the waiters", func() bool { return len(list(c.Consistent, "waiters/locks/"+name+"@")) == count })
}

func TestMembersAreFiltered(t *testing.T) {
	settle()
	members := must(a.Members(ctx, thane.MemberFilter{Tags: map[string]string{"role": ".*-b"}}))
	equal(t, len(members), 1)
	equal(t, []string{members[0].Name, members[0].Addr, members[0].Tags["role"]}, []string{"b", b.gossip, "role-b"})
	equal(t, len(must(a.Members(ctx, thane.MemberFilter{Name: "nobody"}))), 0)
}

func TestSettingsComeFromTheEnvironment(t *testing.T) {
	for name, value := range map[string]string{
		"THANE_HTTP_ADDR": "", "THANE_TOKEN": "", "CONSUL_HTTP_ADDR": a.unix(), "CONSUL_HTTP_TOKEN": rootToken,
	} {
		t.Setenv(name, value)
	}
	must(connect("", "").Members(ctx, thane.MemberFilter{}))
	t.Setenv("THANE_TOKEN", "wrong")
	if _, err := connect("", "").Members(ctx, thane.MemberFilter{}); err == nil {
		t.Error("THANE_TOKEN was ignored")
	}
	for _, address := range []string{"ftp://host", "host:port", "unix://relative/path", "host:8500/v1"} {
		if _, err := thane.New(thane.Config{Address: address}); err == nil {
			t.Errorf("the address %q was accepted", address)
		}
	}
}

func TestAWriteIsInDoubtOnlyIfItWasSent(t *testing.T) {
	settle()
	a.whilePaused(func() {
		// On a stalled machine, the context may end before there is a connection.
		waitFor("a write that is in doubt", func() bool {
			ctx, cancel := context.WithTimeout(ctx, time.Second/2)
			defer cancel()
			err := a.KV.Put(ctx, "sent", nil)
			failsWith(t, err, context.DeadlineExceeded)
			return errors.Is(err, thane.ErrInDoubt)
		})
	})
	a.whileKilled(func() {
		failsWith(t, connect(a.http, rootToken).KV.Put(ctx, "unsent", nil), thane.ErrUnavailable)
	})
	equal(t, len(list(a.KV, "unsent")), 0)
}

func TestARevokedTokenEndsSubscriptionsWatchesAndLocks(t *testing.T) {
	settle()
	client := connect(a.http, must(a.run("acl", "token", "create", "-operator-key="+operatorKey, "-policy=admin", "revoked")))
	waitFor("the token", func() bool { return client.CreateTopic(ctx, "revoked", nil) == nil })
	publish(client, "revoked", "1")
	put(client.KV, "revoked", "1")
	messages, subscription := subscribe(t, client, "revoked", thane.SubscribeOptions{})
	changes, watching := watch(t, client.KV, "revoked")
	receive(t, messages)
	receive(t, changes)
	held := lock(client, "revoked", shortLease)

	must(a.run("acl", "token", "revoke", "-operator-key="+operatorKey, "revoked"))
	failsWith(t, receive(t, subscription), thane.ErrDenied)
	failsWith(t, receive(t, watching), thane.ErrDenied)
	receive(t, held.Context().Done())
	failsWith(t, held.Release(ctx), thane.ErrLockLost)
	_, err := client.Lock(ctx, "revoked", thane.LockOptions{})
	failsWith(t, err, thane.ErrDenied)
}

// The example is built as a user would build it: in a module outside the repository.
func TestTheExampleOfTheManualRuns(t *testing.T) {
	settle()
	manual := string(must(os.ReadFile("../../docs/how-to/clients.md")))
	example := regexp.MustCompile("(?s)```sh\n(go mod edit [^\n]*)\n```\n\n```go\n(.*?)```\n\n```text\n(.*?)```").FindStringSubmatch(manual)
	if example == nil {
		t.Fatal("the manual has no Go example")
	}
	directory := t.TempDir()
	module := filepath.Join(directory, "app")
	check(os.Mkdir(module, 0o700))
	check(os.Symlink(must(filepath.Abs("../..")), filepath.Join(directory, "thane")))
	check(os.WriteFile(filepath.Join(module, "main.go"), []byte(example[2]), 0o600))
	command := exec.Command("sh", "-ec", "go mod init app; "+example[1]+"; go run .")
	var stderr strings.Builder
	command.Dir, command.Stderr = module, &stderr
	command.Env = append(os.Environ(), "THANE_HTTP_ADDR="+a.http, "THANE_TOKEN="+rootToken, "GOPROXY=off")
	output, err := command.Output()
	if err != nil {
		t.Fatalf("%v: %s", err, &stderr)
	}
	equal(t, string(output), example[3])
}

func TestKeysRoundTripAndCheckVersions(t *testing.T) {
	settle()
	const key = "trip/../a b?c#d%2F+é/"
	for _, keys := range []thane.Keys{a.KV, a.Consistent} {
		get := func() (thane.Entry, error) { return keys.Get(ctx, key) }
		for _, value := range []string{"", `{"text": "a"}`, "\xff\x00"} {
			put(keys, key, value)
			entry := must(retryValue(get))
			equal(t, []string{entry.Key, string(entry.Value)}, []string{key, value})
			equal(t, list(keys, "trip/"), []thane.Entry{entry})
		}
		failsWith(t, retry(func() error { return keys.Put(ctx, key, nil, thane.IfVersion("0")) }), thane.ErrConflict)
		if keys.Put(ctx, key, nil, thane.IfVersion("")) == nil {
			t.Error("an empty version was accepted")
		}
		version := must(retryValue(get)).Version
		check(retry(func() error { return keys.Delete(ctx, key, thane.IfVersion(version)) }))
		_, err := retryValue(get)
		failsWith(t, err, thane.ErrNotFound)
	}
}

func TestCountersAreJSONAndKeysExpire(t *testing.T) {
	settle()
	must(a.run("kv", "count", "-by=2", "visits"))
	equal(t, string(list(a.KV, "visits")[0].Value), "2")
	check(a.KV.Put(ctx, "brief", nil, thane.TTL(50*time.Millisecond)))
	waitFor("the key to expire", func() bool { return len(list(a.KV, "brief")) == 0 })
}

func TestAWatchReportsWhatChangedWhileItsAgentWasDown(t *testing.T) {
	for _, space := range []struct{ near, far thane.Keys }{{a.KV, b.KV}, {a.Consistent, b.Consistent}} {
		settle()
		for _, key := range []string{"w/changed", "w/deleted", "w/same"} {
			put(space.near, key, "old")
		}
		waitFor("replication", func() bool { return len(list(space.far, "w/")) == 3 })
		changes, _ := watch(t, space.near, "w/")
		equal(t, receive(t, changes).Key, "w/changed")
		equal(t, receive(t, changes).Key, "w/deleted")
		// The handler stays blocked on the third key, so the watch reconnects only after the agent has the deletion.
		a.whileKilled(func() {
			put(space.far, "w/changed", "new")
			remove(space.far, "w/deleted")
		})
		waitFor("the deletion", func() bool { return len(list(space.near, "w/")) == 2 })
		got := map[string]string{}
		for i := 0; i < 3; i++ {
			change := receive(t, changes)
			got[change.Key] = fmt.Sprint(string(change.Value), " ", change.Deleted)
		}
		equal(t, got, map[string]string{"w/same": "old false", "w/changed": "new false", "w/deleted": " true"})
		remove(space.near, "w/same")
		equal(t, receive(t, changes), thane.Change{Entry: thane.Entry{Key: "w/same"}, Deleted: true})
	}
}

func TestASubscriptionSurvivesTheDeathOfItsAgent(t *testing.T) {
	settle()
	client, warnings := a.logged()
	messages, _ := subscribe(t, client, "killed", thane.SubscribeOptions{Start: "now", OnGap: rejectGap})
	for !strings.Contains(receive(t, warnings), "killed") {
	}
	failsWith(t, b.Publish(ctx, "killed", nil), thane.ErrNotFound)
	check(b.CreateTopic(ctx, "killed", nil))
	var received []thane.Message
	publish(b.Client, "killed", "\xff1234")
	for len(received) < 5 {
		received = append(received, receive(t, messages))
	}
	a.whileKilled(func() { publish(b.Client, "killed", "56789") })
	publish(b.Client, "killed", "abcde")
	for len(received) < 15 {
		received = append(received, receive(t, messages))
	}
	equal(t, payloads(received), "\xff123456789abcde")
}

func TestACursorFileResumesOnAnotherAgentAndMarksTheRepeat(t *testing.T) {
	settle()
	options := thane.SubscribeOptions{CursorFile: filepath.Join(t.TempDir(), "cursor"), OnGap: rejectGap}
	check(a.CreateTopic(ctx, "resumed", map[string]string{"keep-age": "1h"}))
	publish(a.Client, "resumed", "123")
	received := read(t, a.Client, "resumed", options, 2)
	read(t, b.Client, "resumed", thane.SubscribeOptions{}, 3)
	received = append(received, read(t, b.Client, "resumed", options, 2)...)
	equal(t, payloads(received), "1223")
	for i, message := range received {
		equal(t, message.Redelivered, i == 2)
	}

	check(os.WriteFile(options.CursorFile, []byte("damaged\n"), 0o600))
	_, ended := subscribe(t, a.Client, "resumed", options)
	var failure *thane.Error
	equal(t, errors.As(receive(t, ended), &failure) && failure.Code == "invalid-cursor", true)
}

func TestTrimmedMessagesAndForeignCursorsAreReported(t *testing.T) {
	settle()
	check(a.CreateTopic(ctx, "trimmed", map[string]string{"keep": "2"}))
	publish(a.Client, "trimmed", "0")
	options := thane.SubscribeOptions{Start: read(t, a.Client, "trimmed", thane.SubscribeOptions{}, 1)[0].Cursor}
	publish(a.Client, "trimmed", "12345")
	waitFor("trimming", func() bool { return payloads(read(t, a.Client, "trimmed", options, 1)) == "4" })
	var gaps []string
	options.OnGap = func(gap thane.Gap) error {
		gaps = append(gaps, fmt.Sprint(gap.Reason, " ", gap.Missing))
		return nil
	}
	equal(t, payloads(read(t, a.Client, "trimmed", options, 2)), "45")

	check(a.CreateTopic(ctx, "other", nil))
	publish(a.Client, "other", "1")
	read(t, a.Client, "other", options, 1)
	equal(t, gaps, []string{"trimmed 3", "reset 0"})
}

func TestWaitersKeepTheirOrderWhenTheLeaderDies(t *testing.T) {
	leader, client := settle(), a.Client
	if leader == a {
		client = b.Client
	}
	held := lock(client, "fair", longLease)
	type turn struct {
		waiter int
		lock   *thane.Lock
	}
	turns := make(chan turn, 3)
	for i := 0; i < 3; i++ {
		go func(waiter int) { turns <- turn{waiter, lock(client, "fair", longLease)} }(i)
		waitForWaiters("fair", i+1)
	}
	leader.whileKilled(func() {
		for i := 0; i < 3; i++ {
			put(client.Consistent, "fair", "protected")
			check(held.Err())
			equal(t, len(turns), 0)
			check(held.Release(ctx))
			next := receive(t, turns)
			equal(t, next.waiter, i)
			equal(t, next.lock.Fence > held.Fence, true)
			held = next.lock
		}
		check(held.Release(ctx))
	})
}

func TestACanceledWaiterLeavesTheQueue(t *testing.T) {
	settle()
	defer lock(a.Client, "canceled", longLease).Release(ctx)
	waiting, cancel := context.WithCancel(ctx)
	defer cancel()
	ended := make(chan error, 1)
	go func() {
		_, err := b.Lock(waiting, "canceled", thane.LockOptions{})
		ended <- err
	}()
	waitForWaiters("canceled", 1)
	cancel()
	failsWith(t, receive(t, ended), context.Canceled)
	waitForWaiters("canceled", 0)
}

func TestAHolderGivesUpBeforeTheNextOneStarts(t *testing.T) {
	for name, fault := range map[string]func(func()){"killed": a.whileKilled, "paused": a.whilePaused} {
		settle()
		first := lock(a.Client, name, shortLease)
		fault(func() {
			second := lock(b.Client, name, longLease)
			defer second.Release(ctx)
			failsWith(t, first.Context().Err(), context.Canceled)
			failsWith(t, first.Err(), thane.ErrLockLost)
			equal(t, second.Fence > first.Fence, true)
		})
	}
}

func TestALockIsRenewedAcrossARestartUntilItsKeyIsDeleted(t *testing.T) {
	// A slow restart rightly costs a short lease, so try longer ones.
	for lease := shortLease; lease <= 8*shortLease; lease *= 2 {
		settle()
		client, warnings := a.logged()
		held := lock(client, "renewed", lease)
		expired := time.After(lease + time.Second)
		a.whileKilled(func() { receive(t, warnings) })
		select {
		case <-held.Context().Done():
			failsWith(t, held.Release(ctx), thane.ErrLockLost)
		case <-expired:
			equal(t, len(list(b.Consistent, "locks/renewed")), 1)
			remove(b.Consistent, "locks/renewed")
			receive(t, held.Context().Done())
			failsWith(t, held.Release(ctx), thane.ErrLockLost)
			return
		}
	}
	t.Fatal("the lock was never renewed")
}
