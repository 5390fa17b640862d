//! A counter in each kind of fenced resource, behind one interface.

use fencelock::{
    FencingToken,
    fenced::{
        self, Checked,
        file::FencedFile,
        http::{self, Precondition},
        object::{self, Put},
        redis::{self as scripts, Keep},
        sql,
    },
};
use fencelock_testkit::RedisServer;
use rusqlite::Connection;
use tempfile::TempDir;

/// The check that an operation uses.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Rule {
    RaiseOnce,
    Raise,
}

/// A fenced counter that starts at zero. Both operations report a refusal.
pub(crate) trait Counter {
    fn read(&mut self, rule: Rule, token: FencingToken) -> Option<i64>;

    /// Writes as a holder's later operation.
    fn write(&mut self, token: FencingToken, count: i64) -> bool;
}

/// Returns an empty counter of each kind, with the kind's name.
pub(crate) fn counters(server: &RedisServer) -> Vec<(&'static str, Box<dyn Counter>)> {
    vec![
        ("check", Box::new(Own::default())),
        ("http", Box::new(Service::default())),
        ("object", Box::new(Object::default())),
        ("file", Box::new(File::new())),
        ("redis", Box::new(Hash::new(server))),
        ("sql", Box::new(Table::new())),
    ]
}

fn parse(content: &[u8]) -> i64 {
    std::str::from_utf8(content).unwrap().parse().unwrap()
}

#[derive(Default)]
pub(crate) struct Own {
    highest: Option<FencingToken>,
    count: i64,
}

impl Counter for Own {
    fn read(&mut self, rule: Rule, token: FencingToken) -> Option<i64> {
        let checked = match rule {
            Rule::RaiseOnce => fenced::raise_once(self.highest, token),
            Rule::Raise => fenced::check(self.highest, token),
        };
        checked.accepted()?;
        self.highest = Some(token);
        Some(self.count)
    }

    fn write(&mut self, token: FencingToken, count: i64) -> bool {
        let is_accepted = self.read(Rule::Raise, token).is_some();
        if is_accepted {
            self.count = count;
        }
        is_accepted
    }
}

/// Both ends of an HTTP exchange, without the transport. The `fenced_http` example has a socket.
#[derive(Default)]
struct Service {
    highest: Option<FencingToken>,
    count: i64,
}

impl Counter for Service {
    fn read(&mut self, rule: Rule, token: FencingToken) -> Option<i64> {
        let sent = match rule {
            Rule::RaiseOnce => Precondition::RaiseOnce(token),
            Rule::Raise => Precondition::Raise(token),
        };

        let received = Precondition::parse([sent.to_string()]).unwrap();
        if let Checked::Stale { highest } = received.check(self.highest) {
            assert_eq!(sent.stale(http::STALE, [http::value(highest)]), Some(highest));
            return None;
        }

        self.highest = Some(received.token());
        Some(self.count)
    }

    fn write(&mut self, token: FencingToken, count: i64) -> bool {
        let is_accepted = self.read(Rule::Raise, token).is_some();
        if is_accepted {
            self.count = count;
        }
        is_accepted
    }
}

/// An object's bytes, which stand in for a bucket. No write comes between a `GET` and its `PUT`.
#[derive(Default)]
struct Object(Option<Vec<u8>>);

impl Counter for Object {
    fn read(&mut self, rule: Rule, token: FencingToken) -> Option<i64> {
        let opened = self.0.as_deref().map(|bytes| object::open(bytes).unwrap());
        let seen = opened.map(|opened| opened.token);
        let put = match rule {
            Rule::RaiseOnce => object::raise_once(seen, token),
            Rule::Raise => object::put(seen, token),
        };
        if let Put::Stale { .. } = put {
            return None;
        }
        assert_eq!(put == Put::IfMatch, seen.is_some());

        let count = opened.map_or(0, |opened| parse(opened.content));
        self.0 = Some(object::seal(token, count.to_string().as_bytes()));
        Some(count)
    }

    fn write(&mut self, token: FencingToken, count: i64) -> bool {
        let is_accepted = self.read(Rule::Raise, token).is_some();
        if is_accepted {
            self.0 = Some(object::seal(token, count.to_string().as_bytes()));
        }
        is_accepted
    }
}

struct File {
    file: FencedFile,
    _folder: TempDir,
}

impl File {
    /// Prefers a memory file system, because each write syncs.
    fn new() -> Self {
        let folder = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        Self { file: FencedFile::new(folder.path().join("count")), _folder: folder }
    }
}

impl Counter for File {
    fn read(&mut self, rule: Rule, token: FencingToken) -> Option<i64> {
        let checked = match rule {
            Rule::RaiseOnce => self.file.raise_once(token),
            Rule::Raise => self.file.read(token),
        };
        let content = checked.unwrap().accepted()?;
        Some(content.as_deref().map_or(0, parse))
    }

    fn write(&mut self, token: FencingToken, count: i64) -> bool {
        !self.file.write(token, count.to_string().as_bytes()).unwrap().is_stale()
    }
}

struct Hash(redis::Connection);

impl Hash {
    fn new(server: &RedisServer) -> Self {
        let mut connection = server.connect();
        redis::cmd("DEL").arg("counter").exec(&mut connection).unwrap();
        Self(connection)
    }

    fn call(&mut self, script: &str, token: FencingToken, extra: &[&str]) -> Vec<Vec<u8>> {
        let arguments = scripts::arguments(token, Keep::Forever, extra);
        redis::Script::new(script).key("counter").arg(arguments).invoke(&mut self.0).unwrap()
    }
}

impl Counter for Hash {
    fn read(&mut self, rule: Rule, token: FencingToken) -> Option<i64> {
        let script = match rule {
            Rule::RaiseOnce => scripts::RAISE_ONCE,
            Rule::Raise => scripts::READ,
        };
        let reply = self.call(script, token, &[]);
        let fields = scripts::fields(token, &reply).unwrap().accepted()?;
        Some(fields.first().map_or(0, |field| parse(&field.value)))
    }

    fn write(&mut self, token: FencingToken, count: i64) -> bool {
        let reply = self.call(scripts::WRITE, token, &["count", &count.to_string()]);
        !scripts::checked(token, &reply).unwrap().is_stale()
    }
}

/// A first operation that accepts an equal token, and so can lose an update.
const ACCEPT_EQUAL: &str = "\
INSERT INTO fences (name, token) VALUES ($1, $2)
ON CONFLICT (name) DO UPDATE SET token = excluded.token WHERE fences.token <= excluded.token";

struct Table(Connection);

impl Table {
    fn new() -> Self {
        let database = Connection::open_in_memory().unwrap();
        database.execute(sql::CREATE, []).unwrap();
        database.execute("CREATE TABLE counter AS SELECT 0 AS count", []).unwrap();
        Self(database)
    }

    /// Runs a fenced transaction whose `statement` returns the count.
    fn transact(&mut self, raise: &str, token: FencingToken, statement: &str) -> Option<i64> {
        let transaction = self.0.transaction().unwrap();
        if transaction.execute(raise, ("counter", sql::number(token))).unwrap() == 0 {
            return None;
        }

        let count = transaction.query_one(statement, [], |row| row.get(0)).unwrap();
        transaction.commit().unwrap();
        Some(count)
    }
}

impl Counter for Table {
    fn read(&mut self, rule: Rule, token: FencingToken) -> Option<i64> {
        let raise = match rule {
            Rule::RaiseOnce => sql::RAISE_ONCE,
            Rule::Raise => ACCEPT_EQUAL,
        };
        self.transact(raise, token, "SELECT count FROM counter")
    }

    fn write(&mut self, token: FencingToken, count: i64) -> bool {
        let update = format!("UPDATE counter SET count = {count} RETURNING count");
        self.transact(sql::CHECK_EQUAL, token, &update).is_some()
    }
}
