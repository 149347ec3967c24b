//go:build linux

package thane_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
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

	readNodes = `node_prefix "" { policy = "read" }` + "\n"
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

func TestAMemberWatchReportsTagsAndFailuresAndSurvivesARestart(t *testing.T) {
	settle()
	lists, _ := follow(t, func(ctx context.Context, handle func([]thane.Member) error) error {
		return a.WatchMembers(ctx, thane.MemberFilter{Status: "alive"}, handle)
	})
	receiveUntil(t, lists, func(members []thane.Member) bool { return len(members) == 3 })
	c.whileKilled(func() {
		receiveUntil(t, lists, func(members []thane.Member) bool { return len(members) == 2 && members[1].Name == "b" })
	})
	a.whileKilled(func() { must(b.run("tags", "-set=watched=yes")) })
	receiveUntil(t, lists, func(members []thane.Member) bool { return len(members) == 3 && members[1].Tags["watched"] != "" })
	must(b.run("tags", "-delete=watched"))
	receiveUntil(t, lists, func(members []thane.Member) bool { return len(members) == 3 && members[1].Tags["watched"] == "" })
}

func TestAWriteIsInDoubtOnlyIfItWasSent(t *testing.T) {
	settle()
	// Over HTTPS, a write can reach a paused agent only on an open connection. On a stalled machine, it may not get one in time.
	waitFor("a write that is in doubt", func() bool {
		list(a.Store, "sent")
		var err error
		a.whilePaused(func() {
			ctx, cancel := context.WithTimeout(ctx, time.Second/2)
			defer cancel()
			err = a.Store.Put(ctx, "sent", nil)
		})
		failsWith(t, err, context.DeadlineExceeded)
		return errors.Is(err, thane.ErrInDoubt)
	})
	a.whileKilled(func() {
		failsWith(t, a.connect(a.token).Store.Put(ctx, "unsent", nil), thane.ErrUnavailable)
	})
	equal(t, len(list(a.Store, "unsent")), 0)
}

func TestARevokedTokenEndsSubscriptionsWatchesAndLocks(t *testing.T) {
	settle()
	client := a.connect(createToken("revoked", readNodes+`
		key_prefix "" { policy = "write" }
		session_prefix "" { policy = "write" }
		topic_prefix "" { policy = "write" }
		service_prefix "" { policy = "write" }`, a))
	check(client.CreateTopic(ctx, "revoked", nil))
	registration := must(client.Services.Register(ctx, thane.Service{Name: "revoked", TTL: time.Second}))
	publish(client, "revoked", "1")
	put(client.Store, "revoked", "1")
	messages, subscription := subscribe(t, client, "revoked", thane.SubscribeOptions{})
	changes, watching := watch(t, client.Store, "revoked")
	receive(t, messages)
	receive(t, changes)
	held := lock(client, "revoked", shortLease)

	must(a.run("acl", "token", "revoke", "revoked"))
	failsWith(t, receive(t, subscription), thane.ErrDenied)
	failsWith(t, receive(t, watching), thane.ErrDenied)
	receive(t, held.Context().Done())
	failsWith(t, held.Release(ctx), thane.ErrLockLost)
	_, err := client.Lock(ctx, "revoked", thane.LockOptions{})
	failsWith(t, err, thane.ErrDenied)
	waitFor("a denied heartbeat", func() bool { return errors.Is(registration.Err(), thane.ErrDenied) })
	failsWith(t, registration.Deregister(ctx), thane.ErrDenied)
}

func TestKeysAreTheOnesThatTheCommandUses(t *testing.T) {
	settle()
	const rules = readNodes + `key_prefix "cli/" { policy = "read" }`
	stored := initCluster(t.TempDir(), "s")[0]
	// With http_kv, Consul clients get the consistent keys, but the command stays on the store.
	file := filepath.Join(stored.directory, "../prod/s.toml")
	before, after, found := strings.Cut(string(must(os.ReadFile(file))), `kv = "consistent"`)
	equal(t, found, true)
	check(os.WriteFile(file, []byte(before+`http_kv = "order"`+after), 0o600))
	stored.start()
	defer stored.kill()
	tokens := map[*agent][]string{dev: {""}, a: {a.token, createToken("cli", rules, a)}, stored: {createToken("cli", rules, stored)}}
	for agent := range tokens {
		agent.put("cli/color", "blue")
		for _, token := range tokens[agent] {
			keys := agent.connect(token).Keys
			changes, _ := watch(t, keys, "cli/")
			change := receive(t, changes)
			equal(t, string(change.Value), "blue")
			equal(t, list(keys, "cli/"), []thane.Entry{change.Entry})
		}
	}
}

func TestATransactionAppliesAllEditsOrNone(t *testing.T) {
	settle()
	for _, agent := range []*agent{dev, a} {
		transact := func(edits ...thane.Edit) (map[string]string, error) {
			return retryValue(func() (map[string]string, error) { return agent.Transact(ctx, edits...) })
		}
		versions := must(transact(thane.Put("t/a", []byte("\xff")), thane.Put("t/b", nil), thane.Put("t/tree/c", nil)))
		before := list(agent.Consistent, "t/")
		equal(t, len(before), 3)
		equal(t, before[0], thane.Entry{Key: "t/a", Value: []byte("\xff"), Version: versions["t/a"]})

		for _, stale := range []thane.Edit{
			thane.Put("t/a", nil, thane.IfVersion("0")), thane.Delete("t/a", thane.IfVersion("1")),
			thane.Check("t/a", "0"), thane.Check("t/missing", versions["t/a"]),
		} {
			_, err := transact(thane.Delete("t/b"), stale)
			failsWith(t, err, thane.ErrConflict)
		}
		for _, invalid := range []thane.WriteOption{thane.IfVersion(""), thane.TTL(time.Hour)} {
			if _, err := transact(thane.Put("t/a", nil, invalid)); err == nil {
				t.Error("an invalid option was accepted")
			}
		}
		equal(t, list(agent.Consistent, "t/"), before)
		equal(t, len(must(transact(thane.Check("t/a", versions["t/a"]), thane.Check("t/missing", "0")))), 0)
		must(transact(thane.Delete("t/a", thane.IfVersion(versions["t/a"])), thane.DeleteTree("t/tree/")))
		equal(t, list(agent.Consistent, "t/"), before[1:2])
	}
}

func TestKeysRoundTripAndCheckVersions(t *testing.T) {
	settle()
	const key = "trip/../a b?c#d%2F+é/"
	for i, keys := range []thane.Keys{a.Store, a.Consistent, dev.Store, dev.Consistent} {
		ifVersion := thane.IfVersion
		if isStore := i%2 == 0; isStore {
			if keys.Put(ctx, key, nil, thane.IfVersion("0")) == nil {
				t.Error("the store accepted a comparison across members")
			}
			ifVersion = thane.IfLocalVersion
		}
		get := func() (thane.Entry, error) { return keys.Get(ctx, key) }
		for _, value := range []string{"", `{"text": "a"}`, "\xff\x00"} {
			put(keys, key, value)
			entry := must(retryValue(get))
			equal(t, []string{entry.Key, string(entry.Value)}, []string{key, value})
			equal(t, list(keys, "trip/"), []thane.Entry{entry})
		}
		failsWith(t, retry(func() error { return keys.Put(ctx, key, nil, ifVersion("0")) }), thane.ErrConflict)
		if keys.Put(ctx, key, nil, ifVersion("")) == nil {
			t.Error("an empty version was accepted")
		}
		version := must(retryValue(get)).Version
		equal(t, must(retryValue(func() (bool, error) { return keys.Remove(ctx, key, ifVersion(version)) })), true)
		equal(t, must(retryValue(func() (bool, error) { return keys.Remove(ctx, key) })), false)
		_, err := retryValue(get)
		failsWith(t, err, thane.ErrNotFound)
	}
}

func TestCountersAreJSONAndKeysExpire(t *testing.T) {
	settle()
	must(a.Store.Count(ctx, "visits", 3))
	equal(t, must(a.Store.Count(ctx, "visits", -1)), 2)
	equal(t, string(list(a.Store, "visits")[0].Value), "2")
	check(a.Store.Put(ctx, "brief", nil, thane.TTL(50*time.Millisecond)))
	waitFor("the key to expire", func() bool { return len(list(a.Store, "brief")) == 0 })
}

func TestAWatchReportsWhatChangedWhileItsAgentWasDown(t *testing.T) {
	for _, space := range []struct{ near, far thane.Keys }{{a.Store, b.Store}, {a.Consistent, b.Consistent}} {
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

func TestABatchIsPublishedInOrderUnlessItIsTooLarge(t *testing.T) {
	settle()
	mebibyte := make([]byte, 1<<20)
	var tooMany [][]byte
	for len(tooMany) < 6 {
		tooMany = append(tooMany, mebibyte)
	}
	for _, agent := range []*agent{dev, a} {
		check(agent.CreateTopic(ctx, "batch", nil))
		check(agent.PublishMany(ctx, "batch", nil))
		for problem, batch := range map[string][][]byte{"fewer messages": tooMany, "1048577 bytes": {nil, append(mebibyte, 0)}} {
			var failure *thane.Error
			equal(t, errors.As(agent.PublishMany(ctx, "batch", batch), &failure), true)
			equal(t, []any{failure.Kind, strings.Contains(failure.Message, problem)}, []any{"invalid", true})
		}
		check(agent.PublishMany(ctx, "batch", [][]byte{[]byte("1"), nil, {0xff}}))
		equal(t, payloads(read(t, agent.Client, "batch", thane.SubscribeOptions{}, 3)), "1\xff")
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
	check(dev.CreateTopic(ctx, "trimmed", map[string]string{"keep": "2"}))
	publish(dev.Client, "trimmed", "0")
	options := thane.SubscribeOptions{Start: read(t, dev.Client, "trimmed", thane.SubscribeOptions{}, 1)[0].Cursor}
	publish(dev.Client, "trimmed", "12345")
	waitFor("trimming", func() bool { return payloads(read(t, dev.Client, "trimmed", options, 1)) == "4" })
	var gaps []string
	options.OnGap = func(gap thane.Gap) error {
		gaps = append(gaps, fmt.Sprint(gap.Reason, " ", gap.Missing))
		return nil
	}
	equal(t, payloads(read(t, dev.Client, "trimmed", options, 2)), "45")

	check(dev.CreateTopic(ctx, "other", nil))
	publish(dev.Client, "other", "1")
	read(t, dev.Client, "other", options, 1)
	equal(t, gaps, []string{"trimmed 3", "reset 0"})
}

func TestTheHolderCanBeReadAndFollowed(t *testing.T) {
	settle()
	const name = "seen/by all"
	for near, far := range map[*agent]*agent{dev: dev, a: b} {
		near := near
		holders, _ := follow(t, func(ctx context.Context, handle func(thane.Holder) error) error {
			return near.WatchHolder(ctx, name, handle)
		})
		read := func() (thane.Holder, error) { return near.Holder(ctx, name) }
		equal(t, receive(t, holders), thane.Holder{})
		held := must(far.Lock(ctx, name, thane.LockOptions{Lease: longLease, Value: "\xff"}))
		holder := receive(t, holders)
		equal(t, holder, thane.Holder{Session: holder.Session, Fence: held.Fence, Value: "\xff"})
		equal(t, must(retryValue(read)), holder)
		check(held.Release(ctx))
		equal(t, receive(t, holders), thane.Holder{})
		_, err := retryValue(read)
		failsWith(t, err, thane.ErrNotFound)
	}
}

func TestALockIsLostWhenTheMachineResumesAfterItsLease(t *testing.T) {
	settle()
	held := lock(dev.Client, "suspended", 10*longLease)
	check(held.Err())
	held.SimulateSuspension(10 * longLease)
	receive(t, held.Context().Done())
	failsWith(t, held.Release(ctx), thane.ErrLockLost)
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

// The test of the peers covers an agent that is killed instead.
func TestAHolderGivesUpBeforeTheNextOneStarts(t *testing.T) {
	settle()
	first := lock(a.Client, "paused", shortLease)
	a.whilePaused(func() {
		second := lock(b.Client, "paused", longLease)
		defer second.Release(ctx)
		failsWith(t, first.Context().Err(), context.Canceled)
		failsWith(t, first.Err(), thane.ErrLockLost)
		equal(t, second.Fence > first.Fence, true)
	})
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

func TestALockCanBeTriedAndGuardsTransactions(t *testing.T) {
	settle()
	options := thane.LockOptions{Lease: longLease}
	held := must(dev.TryLock(ctx, "guard", options))
	_, err := dev.TryLock(ctx, "guard", options)
	failsWith(t, err, thane.ErrConflict)
	equal(t, len(must(held.Transact(ctx, thane.Put("guarded", nil)))), 1)

	check(held.Release(ctx))
	defer must(dev.TryLock(ctx, "guard", options)).Release(ctx)
	_, err = held.Transact(ctx, thane.Delete("guarded"))
	failsWith(t, err, thane.ErrConflict)
	must(dev.Consistent.Get(ctx, "guarded"))
}

func TestStaleReadsAndWatchesNeedNoQuorumAndReportTheirAge(t *testing.T) {
	settle()
	put(a.Keys, "stale", "1")
	var seen <-chan string
	withoutQuorum := func() {
		waitFor("the age of a missing key", func() bool {
			_, age, err := a.Keys.GetStale(ctx, "missing")
			return errors.Is(err, thane.ErrNotFound) && age > 0
		})
		entries, age, err := a.Keys.ListStale(ctx, "stale")
		equal(t, []any{len(entries), age > 0, err}, []any{1, true, nil})
		_, _, err = a.Store.ListStale(ctx, "stale")
		check(err)
		seen, _ = follow(t, func(ctx context.Context, report func(string) error) error {
			options := thane.WatchOptions{
				Stale:   true,
				OnReady: func() { report("ready") },
				OnAge:   func(age time.Duration) { report(fmt.Sprint("stale: ", age > 0)) },
			}
			return a.Keys.WatchWith(ctx, "stale", options, func(change thane.Change) error { return report(string(change.Value)) })
		})
		for _, want := range []string{"stale: true", "1", "ready", "stale: true"} {
			equal(t, receive(t, seen), want)
		}
	}
	b.whileKilled(func() { c.whileKilled(withoutQuorum) })
	receiveUntil(t, seen, func(event string) bool { return event == "stale: false" })
	a.whileKilled(func() { receiveUntil(t, seen, func(event string) bool { return event == "stale: true" }) })
}
