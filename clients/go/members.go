package thane

import (
	"context"
	"net/http"
	"net/url"
	"sort"
	"time"
)

// settleDelay is the time between an event and the next listing, so that a burst of events costs only a few listings.
const settleDelay = 100 * time.Millisecond

// Member is a member of the cluster.
type Member struct {
	Name string
	// Addr is the gossip address, as HOST:PORT.
	Addr string
	// Status is "alive", "leaving", "left" or "failed".
	Status string
	Tags   map[string]string
}

// MemberFilter selects members by regular expressions. The zero value selects all members.
type MemberFilter struct {
	Name   string
	Status string
	Tags   map[string]string
}

// Members lists the members that match a filter, sorted by name.
func (c *Client) Members(ctx context.Context, filter MemberFilter) ([]Member, error) {
	query := url.Values{"name": {filter.Name}, "status": {filter.Status}}
	for key, pattern := range filter.Tags {
		query.Add("tag", key+"="+pattern)
	}
	var result struct{ Members []Member }
	err := c.call(ctx, request{method: http.MethodGet, path: "members", query: query}, &result)
	sort.Slice(result.Members, func(i, j int) bool { return result.Members[i].Name < result.Members[j].Name })
	return result.Members, err
}

// WatchMembers calls handle with the result of [Client.Members], now and after each change. It returns like [Keys.Watch].
func (c *Client) WatchMembers(ctx context.Context, filter MemberFilter, handle func([]Member) error) error {
	query := url.Values{"filter": {"member-join,member-leave,member-failed,member-update,member-reap"}, "immediate": {"true"}}
	return watch(ctx, c, "the members", distinct(handle), func(retry *backoff, emit func([]Member) error) error {
		// The stream opens first, so that no change is missed. Closing it discards the rest of a burst.
		events, err := c.stream(ctx, "events", query)
		if err != nil {
			return err
		}
		defer events.close()
		listing, cancel := context.WithTimeout(ctx, silenceMax)
		defer cancel()
		members, err := c.Members(listing, filter)
		if err != nil {
			return err
		}
		retry.reset()
		if err := emit(members); err != nil {
			return err
		}
		if err := events.next(new(struct{})); err != nil {
			return err
		}
		return sleep(ctx, settleDelay)
	})
}
