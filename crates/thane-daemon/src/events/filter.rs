//! Filters that select the events for a stream or a handler. (Serf: `event_handler.go`,
//! `EventFilter`.)

use thane_wire::rpc::EventName;

/// A filter: `member-join`, `user`, `user:deploy`, `query`, `query:load` or `*`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventFilter {
    kind: Kind,
    /// The text of the filter, for messages and for `stats`.
    text: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Kind {
    All,
    Member(EventName),
    /// User events with this name, or all of them if it is empty.
    User(String),
    /// Queries with this name, or all of them if it is empty.
    Query(String),
    /// Messages of the topic with this name.
    Topic(String),
    /// Changes to one key, or to all keys with a prefix.
    Keys(String),
}

impl EventFilter {
    /// The valid filters, for messages.
    pub(crate) const SYNTAX: &str = "*, member-join, member-leave, member-failed, member-update, member-reap, member-suspect, \
         member-unreachable, member-reachable, user, user:NAME, query, query:NAME, topic:NAME, \
         kv:KEY, kv:PREFIX*, or the last two with store, consistent or shared in place of kv";

    /// Parses one filter. Matching is case-sensitive, and whitespace is not trimmed.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let kind = match text {
            "*" => Kind::All,
            "user" => Kind::User(String::new()),
            "query" => Kind::Query(String::new()),
            _ => match text.split_once(':') {
                Some(("user", name)) => Kind::User(name.to_owned()),
                Some(("query", name)) => Kind::Query(name.to_owned()),
                Some(("topic", name)) if !name.is_empty() => Kind::Topic(name.to_owned()),
                _ if super::kv::split(text).is_some() => Kind::Keys(text.to_owned()),
                _ => match EventName::from_name(text) {
                    EventName::Other(_) => return None,
                    event => Kind::Member(event),
                },
            },
        };
        Some(Self {
            kind,
            text: text.to_owned(),
        })
    }

    /// Parses a comma-separated list of filters. An empty string means `*`. The error is the first
    /// invalid filter.
    pub fn parse_list(text: &str) -> Result<Vec<Self>, &str> {
        let text = if text.is_empty() { "*" } else { text };
        text.split(',')
            .map(|part| Self::parse(part).ok_or(part))
            .collect()
    }

    /// Returns the topic that the filter selects, if any.
    pub(crate) fn topic(&self) -> Option<&str> {
        match &self.kind {
            Kind::Topic(name) => Some(name),
            _ => None,
        }
    }

    /// Returns the key pattern that the filter selects, if any.
    pub(crate) fn keys(&self) -> Option<&str> {
        match &self.kind {
            Kind::Keys(pattern) => Some(pattern),
            _ => None,
        }
    }

    /// Whether the filter matches member events whose order matters. A suspicion has no event that
    /// undoes it.
    pub(crate) fn wants_members(&self) -> bool {
        match &self.kind {
            Kind::All => true,
            Kind::Member(event) => *event != EventName::MemberSuspect,
            Kind::User(_) | Kind::Query(_) | Kind::Topic(_) | Kind::Keys(_) => false,
        }
    }

    /// Whether any event could match both filters.
    pub(crate) fn meets(&self, other: &Self) -> bool {
        let same_name = |a: &str, b: &str| a.is_empty() || b.is_empty() || a == b;
        match (&self.kind, &other.kind) {
            (Kind::User(a), Kind::User(b)) | (Kind::Query(a), Kind::Query(b)) => same_name(a, b),
            (Kind::Topic(a), Kind::Topic(b)) | (Kind::Keys(a), Kind::Keys(b)) => a == b,
            (Kind::Topic(_) | Kind::Keys(_), _)
            | (_, Kind::Topic(_) | Kind::Keys(_))
            | (Kind::User(_), Kind::Query(_))
            | (Kind::Query(_), Kind::User(_)) => false,
            (Kind::Member(event), _) => other.wants_member_event(event),
            (_, Kind::Member(event)) => self.wants_member_event(event),
            (Kind::All, _) | (_, Kind::All) => true,
        }
    }

    /// Whether the filter matches this kind of member event.
    pub(crate) fn wants_member_event(&self, event: &EventName) -> bool {
        match &self.kind {
            // Existing handlers and streams expect only Serf's events.
            Kind::All => !matches!(
                event,
                EventName::MemberSuspect
                    | EventName::MemberUnreachable
                    | EventName::MemberReachable
            ),
            Kind::Member(wanted) => wanted == event,
            Kind::User(_) | Kind::Query(_) | Kind::Topic(_) | Kind::Keys(_) => false,
        }
    }

    /// Whether the filter matches a user event with this name.
    pub(crate) fn wants_user_event(&self, name: &str) -> bool {
        match &self.kind {
            Kind::All => true,
            Kind::User(wanted) => wanted.is_empty() || wanted == name,
            Kind::Member(_) | Kind::Query(_) | Kind::Topic(_) | Kind::Keys(_) => false,
        }
    }

    /// Whether the filter matches a query with this name.
    pub(crate) fn wants_query(&self, name: &str) -> bool {
        match &self.kind {
            Kind::All => true,
            Kind::Query(wanted) => wanted.is_empty() || wanted == name,
            Kind::Member(_) | Kind::User(_) | Kind::Topic(_) | Kind::Keys(_) => false,
        }
    }

    /// Formats the filter as `TYPE:NAME`, the way `stats` lists handlers. The colon is always
    /// present.
    pub(crate) fn listing(&self) -> String {
        match &self.kind {
            Kind::User(_) | Kind::Query(_) | Kind::Topic(_) | Kind::Keys(_)
                if self.text.contains(':') =>
            {
                self.text.clone()
            }
            _ => format!("{}:", self.text),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_strings_that_serf_takes_are_taken_and_no_others() {
        for good in [
            "member-join",
            "member-leave",
            "member-failed",
            "member-update",
            "member-reap",
            "member-suspect",
            "user",
            "user:deploy",
            "user:",
            "user:a:b",
            "query",
            "query:load",
            "query:",
            "topic:deploys",
            "kv:config/*",
            "consistent:config/*",
            "store:color",
            "*",
        ] {
            assert!(
                EventFilter::parse(good).is_some(),
                "{good:?} must be a valid filter"
            );
        }
        for bad in [
            "",
            "bogus",
            "Member-Join",
            " user",
            "user ",
            "member-join:x",
            "*:x",
            "User",
            "member",
            "Query",
            "topic",
            "topic:",
            "kv:",
        ] {
            assert!(
                EventFilter::parse(bad).is_none(),
                "{bad:?} must be rejected"
            );
        }
    }

    #[test]
    fn a_list_is_as_good_as_its_worst_part() {
        assert_eq!(
            EventFilter::parse_list("user:deploy,query:load,member-join")
                .unwrap()
                .len(),
            3
        );
        assert_eq!(
            EventFilter::parse_list("").unwrap(),
            EventFilter::parse_list("*").unwrap()
        );
        assert_eq!(EventFilter::parse_list("member-join,bogus"), Err("bogus"));
        assert_eq!(EventFilter::parse_list("user, query"), Err(" query"));
    }

    #[test]
    fn filters_match_as_in_serf() {
        let filter = |text| EventFilter::parse(text).unwrap();
        for (text, join, suspect, deploy, other) in [
            ("*", true, false, true, true),
            ("member-join", true, false, false, false),
            ("member-leave", false, false, false, false),
            ("member-suspect", false, true, false, false),
            ("user", false, false, true, true),
            ("user:", false, false, true, true),
            ("user:deploy", false, false, true, false),
            ("query", false, false, false, false),
        ] {
            let found = (
                filter(text).wants_member_event(&EventName::MemberJoin),
                filter(text).wants_member_event(&EventName::MemberSuspect),
                filter(text).wants_user_event("deploy"),
                filter(text).wants_user_event("other"),
            );
            assert_eq!(found, (join, suspect, deploy, other), "{text}");
        }
    }

    #[test]
    fn filters_meet_where_an_event_passes_both() {
        for (a, b, meet) in [
            ("*", "user:deploy", true),
            ("*", "*", true),
            ("*", "member-suspect", false),
            ("member-join", "*", true),
            ("member-join", "member-leave", false),
            ("user", "user:deploy", true),
            ("user:load", "user:deploy", false),
            ("query:load", "query", true),
            ("query", "user", false),
            ("member-join", "user", false),
            ("topic:a", "topic:a", true),
            ("topic:a", "topic:b", false),
            ("topic:a", "*", false),
            ("kv:a*", "kv:a*", true),
            ("kv:a*", "*", false),
        ] {
            let filter = |text| EventFilter::parse(text).unwrap();
            assert_eq!(filter(a).meets(&filter(b)), meet, "{a} and {b}");
            assert_eq!(filter(b).meets(&filter(a)), meet, "{b} and {a}");
        }
    }

    #[test]
    fn listings_always_have_a_colon() {
        for (text, listing) in [
            ("*", "*:"),
            ("member-join", "member-join:"),
            ("user", "user:"),
            ("user:deploy", "user:deploy"),
        ] {
            assert_eq!(EventFilter::parse(text).unwrap().listing(), listing);
        }
    }

    #[test]
    fn only_filters_that_name_a_change_of_reachability_match_it() {
        for event in [EventName::MemberUnreachable, EventName::MemberReachable] {
            for (text, matches) in [
                (event.name(), true),
                ("*", false),
                ("", false),
                ("member-failed", false),
            ] {
                let filters = EventFilter::parse_list(text).unwrap();
                assert_eq!(
                    filters[0].wants_member_event(&event),
                    matches,
                    "{event} and {text:?}"
                );
            }
        }
    }
}
