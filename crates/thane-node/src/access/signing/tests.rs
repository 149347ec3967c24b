use super::*;
use crate::ErrorKind;
use crate::access::{Grant, Kind, Level, OperatorPublicKey, Scope};

const SECRET: &str = "6f1c2a0e-8a54-4a0b-9d0e-3f6d1b7c9e21";

/// An operator, and a simulated member that keeps the latest record for each ID.
struct Bench {
    key: OperatorKey,
    trusted: Vec<OperatorPublicKey>,
    records: Vec<Record>,
    now: SystemTime,
}

impl Bench {
    fn new() -> Self {
        let key: OperatorKey =
            "thane-operator-private-key-1:AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE="
                .parse()
                .unwrap();
        let now = SystemTime::UNIX_EPOCH + Duration::from_hours(500_000);
        Self {
            trusted: vec![key.public_key()],
            key,
            records: Vec::new(),
            now,
        }
    }

    fn known(&self) -> Snapshot {
        Snapshot::new(self.trusted.clone(), self.records.clone())
    }

    fn store(&mut self, records: impl IntoIterator<Item = Record>) {
        for record in records {
            self.records.retain(|stored| stored.id() != record.id());
            self.records.push(record);
        }
    }

    fn set_policy(&mut self, name: &str, prefix: &str, grant: Grant) {
        let rules = Rules::default().with(Kind::Key, Scope::Prefix, prefix, grant);
        self.store([self
            .key
            .set_policy(&self.known(), name, &rules, self.now)
            .unwrap()]);
    }

    fn create(&mut self, token: &NewToken) -> Result<(), ErrorKind> {
        self.store([self
            .key
            .create_token(&self.known(), token, self.now)
            .map_err(|error| error.kind())?]);
        Ok(())
    }

    fn revoke(&mut self, name: &str) -> Result<(), ErrorKind> {
        self.store(
            self.key
                .revoke_token(&self.known(), name, self.now)
                .map_err(|error| error.kind())?,
        );
        Ok(())
    }

    fn may_write(&self, key: &str) -> Option<bool> {
        self.known()
            .token(SECRET, self.now)
            .map(|token| token.rules.allows(Kind::Key, key, Level::Write))
    }
}

fn token(name: &str, policies: &[&str]) -> NewToken {
    NewToken {
        secret: SECRET.to_owned(),
        ..NewToken::generate(name, policies.iter().copied()).unwrap()
    }
}

#[test]
fn a_token_follows_the_changes_of_its_policies() {
    let mut bench = Bench::new();
    bench.create(&token("app", &["wide", "narrow"])).unwrap();
    assert_eq!(
        bench.may_write("a/x"),
        Some(false),
        "a missing policy grants nothing"
    );
    bench.set_policy("wide", "", Grant::Write);
    bench.set_policy("narrow", "a/", Grant::Deny);
    assert_eq!(
        (bench.may_write("a/x"), bench.may_write("b")),
        (Some(false), Some(true))
    );
    bench.store([bench
        .key
        .delete_policy(&bench.known(), "narrow", bench.now)
        .unwrap()]);
    assert_eq!(bench.may_write("a/x"), Some(true));
    assert!(bench.known().policy("narrow").is_none());
}

#[test]
fn an_unreadable_policy_disables_its_tokens() {
    let mut bench = Bench::new();
    bench.create(&token("app", &["admin", "later"])).unwrap();
    let body = wire::encode(&PolicyBody {
        rules: Some(vec![2].into()),
    });
    bench.store([bench
        .key
        .signing
        .sign(kind::POLICY, b"later", 1, &body)
        .unwrap()]);
    assert_eq!(bench.may_write("x"), Some(false));
}

#[test]
fn serials_increase_even_if_the_clock_goes_back() {
    let mut bench = Bench::new();
    bench.set_policy("app", "", Grant::Read);
    let first = bench.records[0].serial();
    bench.now -= Duration::from_secs(3600);
    bench.set_policy("app", "", Grant::Write);
    assert_eq!(bench.records[0].serial(), first + 1);
}

#[test]
fn a_name_is_taken_until_its_token_expires_or_is_revoked() {
    let mut bench = Bench::new();
    let first = NewToken {
        ttl: Some(Duration::from_secs(60)),
        ..token("app", &["admin"])
    };
    let second = NewToken::generate("app", ["admin"]).unwrap();
    assert_eq!(
        (bench.create(&first), bench.create(&first)),
        (Ok(()), Ok(()))
    );
    assert_eq!(bench.create(&second), Err(ErrorKind::Conflict));
    assert_eq!(
        bench.create(&token("other", &[])),
        Err(ErrorKind::Conflict),
        "the secret is taken too"
    );
    bench.now += Duration::from_secs(60);
    assert_eq!(bench.may_write("x"), None);
    assert!(bench.known().knows(&TokenId::of(SECRET)));
    assert_eq!(bench.create(&second), Ok(()));

    assert_eq!((bench.revoke("app"), bench.revoke("app")), (Ok(()), Ok(())));
    assert_eq!(
        (
            bench.known().tokens().count(),
            bench.known().revoked().count()
        ),
        (0, 2)
    );
    assert_eq!(
        bench.create(&first),
        Err(ErrorKind::Conflict),
        "a revocation is permanent"
    );
    assert_eq!(bench.revoke("typo"), Err(ErrorKind::NotFound));
}

#[test]
fn invalid_tokens_and_policies_are_rejected() {
    let mut bench = Bench::new();
    for invalid in [
        token("root", &[]),
        token("two words", &[]),
        token("app", &[""]),
        NewToken {
            secret: "short".to_owned(),
            ..token("app", &[])
        },
        NewToken {
            secret: format!("{SECRET} x"),
            ..token("app", &[])
        },
        NewToken {
            ttl: Some(Duration::ZERO),
            ..token("app", &[])
        },
    ] {
        assert_eq!(
            bench.create(&invalid),
            Err(ErrorKind::Invalid),
            "{invalid:?}"
        );
    }
    assert!(
        bench
            .key
            .set_policy(&bench.known(), "admin", &Rules::default(), bench.now)
            .is_err()
    );
    bench.trusted.clear();
    assert_eq!(bench.create(&token("app", &[])), Err(ErrorKind::Invalid));
}

#[test]
fn only_resigned_records_outlive_their_key() {
    let mut bench = Bench::new();
    bench.set_policy("app", "", Grant::Write);
    bench.create(&token("app", &["app"])).unwrap();
    bench
        .create(&NewToken::generate("gone", ["app"]).unwrap())
        .unwrap();
    bench.revoke("gone").unwrap();
    let successor = OperatorKey::generate().unwrap();

    let without_old_key = Snapshot::new(vec![successor.public_key()], bench.records.clone());
    assert_eq!(
        (
            without_old_key.tokens().count(),
            without_old_key.revoked().count()
        ),
        (0, 1)
    );
    assert_eq!(
        successor.resign(&without_old_key).unwrap().len(),
        1,
        "only the revocation is in effect"
    );

    bench.trusted.push(successor.public_key());
    bench.store(successor.resign(&bench.known()).unwrap());
    bench.trusted.remove(0);
    assert_eq!(bench.may_write("x"), Some(true));
    assert_eq!(successor.resign(&bench.known()).unwrap(), []);
}

#[test]
fn a_forged_record_is_not_resigned() {
    let mut bench = Bench::new();
    bench.set_policy("app", "", Grant::Write);
    let mut forged = bench.records[0].as_bytes().to_vec();
    *forged.last_mut().unwrap() ^= 1;
    bench.store([Record::decode(&forged).unwrap()]);
    let successor = OperatorKey::generate().unwrap();
    bench.trusted.push(successor.public_key());
    assert!(successor.resign(&bench.known()).is_err());
}

#[test]
fn the_first_format_of_bodies_is_unchanged() {
    let mut bench = Bench::new();
    bench.set_policy("p", "a/", Grant::Write);
    bench
        .create(&NewToken {
            ttl: Some(Duration::from_secs(1)),
            ..token("t", &["p"])
        })
        .unwrap();
    let mut bodies: Vec<_> = bench
        .records
        .iter()
        .map(|record| hex(record.body()))
        .collect();
    bench.revoke("t").unwrap();
    bodies.push(hex(bench.records[1].body()));
    assert_eq!(
        bodies,
        ["c4070101c302a2612f", "a17491a170cf000001a3185c53e8", "a174"]
    );
}

#[test]
fn keys_are_parsed_from_their_text_and_never_confused() {
    let key = OperatorKey::generate().unwrap();
    let secret = key.to_secret_text();
    let public = key.public_key().to_string();
    assert_eq!(
        secret.parse::<OperatorKey>().unwrap().public_key(),
        key.public_key()
    );
    assert_eq!(
        public.parse::<OperatorPublicKey>().unwrap(),
        key.public_key()
    );
    assert!(public.parse::<OperatorKey>().is_err());
    let private_line = secret.lines().last().unwrap();
    let error = private_line
        .parse::<OperatorPublicKey>()
        .unwrap_err()
        .to_string();
    assert!(
        !error.contains(private_line) && !format!("{key:?}").contains(private_line),
        "{error}"
    );
}

#[test]
fn a_revocation_is_later_than_its_token_whatever_the_clock() {
    let mut bench = Bench::new();
    bench
        .create(&NewToken::generate("app", ["app"]).unwrap())
        .unwrap();
    let created = bench.records[0].serial();
    bench.now = SystemTime::UNIX_EPOCH;
    bench.revoke("app").unwrap();
    assert!(bench.records[0].serial() > created);
}
