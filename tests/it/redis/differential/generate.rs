//! Random commands, transactions and scripts, whose replies do not depend on how fast they run.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

/// The words of a command.
pub(super) type Words = Vec<Vec<u8>>;

/// Absolute deadlines are from this Unix time on, in the year 2100. Relative ones end before it.
pub(super) const FAR_FUTURE: i64 = 4_102_444_800;

/// The names of counters and registers, and names that only this port has.
const KEYS: &[&[u8]] = &[b"a", b"b", b"ab", b"a:\xc3\xa4 {1}", b"", b"\xff\0\r\n", &[b'k'; 300]];
const DATABASES: &[&str] = &["0", "1", "15"];
const VALUES: &[&[u8]] = &[b"", b"text", b"\xc3\xa4", b"\x80\x04\0\r\n", b"007", b"-0", b" 1", b"1.50"];
const NUMBERS: &[&str] =
    &["0", "1", "-1", "3", "-4", "41", "9223372036854775807", "-9223372036854775808", "+1", "x"];
const FLOATS: &[&str] =
    &["0.1", "-.5", "1e3", "1E-17", "0x1.8p1", "1e4932", "1e-5000", "inf", "nan", "1 ", "1e"];
const PATTERNS: &[&str] = &["*", "a*", "?", "*b", "[a-b]*", "[^a]*", "a:??*", "\\a", "k*k", "", "["];
/// Times that are invalid, or have passed.
const BAD_TIMES: &[&str] = &["0", "-1", "-9223372036854775808", "1.5"];

/// The forms of commands. [`Generator::expand`] replaces the words in lower case. `?` marks a word that
/// is often left out.
const READS: &[&str] = &[
    "GET key",
    "MGET key ?key ?key",
    "GETRANGE key number number",
    "SUBSTR key number number",
    "STRLEN key",
    "EXISTS key ?key ?key",
    "TOUCH key ?key",
    "TYPE key",
    "PING ?value",
    "ECHO value",
];
/// Their replies agree only roughly, so a script must not return them.
const ROUGH_READS: &[&str] = &["TTL key", "PTTL key", "EXPIRETIME key", "PEXPIRETIME key", "KEYS pattern"];
const WRITES: &[&str] = &[
    "SET key value",
    "SET key value expiry",
    "SET key value ?option ?option ?option",
    "SETNX key value",
    "SETEX key seconds value",
    "PSETEX key millis value",
    "MSET key value key value",
    "MSETNX key value key value",
    "GETSET key value",
    "GETDEL key",
    "GETEX key ?expiry",
    "GETEX key PERSIST ?option",
    "SETRANGE key offset value",
    "APPEND key value",
    "INCR key",
    "DECR key",
    "INCRBY key number",
    "DECRBY key number",
    // On other processors, Redis has other digits.
    #[cfg(target_arch = "x86_64")]
    "INCRBYFLOAT key float",
    "DEL key ?key",
    "UNLINK key",
    "EXPIRE key seconds ?if ?if",
    "PEXPIRE key millis ?if",
    "EXPIREAT key unix-seconds ?if ?if",
    "PEXPIREAT key unix-millis ?if",
    "PERSIST key",
    "RENAME key key",
    "RENAMENX key key",
    "COPY key key ?REPLACE",
    "COPY key key DB database ?REPLACE",
    "MOVE key database",
    "SELECT database",
];

/// Statements of a script. `r` is its result, and each `CALL` becomes the arguments of a command.
const STATEMENTS: &[&str] = &[
    "r[#r + 1] = redis.call(CALL)",
    "r[#r + 1] = redis.pcall(CALL)",
    "r[#r + 1] = type(redis.pcall(CALL))",
    "if redis.pcall(CALL) == 1 then r[#r + 1] = redis.pcall(CALL) end",
    "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end",
    "for i = 1, 3 do r[#r + 1] = redis.pcall('INCRBY', KEYS[1], i * 2) end",
    "r[#r + 1] = math.min(redis.call('PTTL', KEYS[1]), 7)",
    "r[#r + 1] = #redis.call('KEYS', '*')",
    "r[#r + 1] = redis.pcall('SET', KEYS[1], (tonumber(redis.call('GET', KEYS[1]) or 1) or 2) % 100 / 4)",
    "r[#r + 1] = {3.99, -3.99, true, false, tostring(1 / 3), redis.sha1hex(ARGV[1]), nil, 1}",
    "r[#r + 1] = cjson.decode(cjson.encode({#ARGV[1], 'a/b', {0.5}}))",
    "r[#r + 1] = redis.status_reply('FINE')",
    "if #ARGV[1] == 0 then return redis.error_reply('MINE empty') end",
];

/// Makes the commands of one seed.
pub(super) struct Generator(StdRng);

impl Generator {
    /// The commands of a seed. The last ones read all keys.
    pub(super) fn commands(seed: u64, steps: usize) -> Vec<Words> {
        let mut generator = Self(StdRng::seed_from_u64(seed));
        let mut commands = vec![generator.fill("FLUSHALL")];
        for _ in 0..steps {
            commands.extend(generator.step());
        }
        for database in DATABASES {
            commands.push(generator.fill(&format!("SELECT {database}")));
            for name in ["GET", "PEXPIRETIME"] {
                commands.extend(KEYS.iter().map(|key| vec![name.into(), key.to_vec()]));
            }
            // Redis counts an expired key until it is read.
            commands.push(generator.fill("DBSIZE"));
        }
        commands
    }

    fn step(&mut self) -> Vec<Words> {
        match self.0.random_range(0..100) {
            0 => vec![self.one_of(&[&["FLUSHDB ?ASYNC", "FLUSHDB NOW", "EXEC", "DISCARD"]])],
            1..12 => self.transaction(),
            12..24 => self.watched_transaction(),
            24..40 => vec![self.script()],
            _ => vec![self.command(&[READS, ROUGH_READS, WRITES])],
        }
    }

    fn transaction(&mut self) -> Vec<Words> {
        let mut commands = vec![self.fill("MULTI")];
        for _ in 0..self.0.random_range(0..6) {
            commands.push(match self.0.random_range(0..30) {
                0 => self.one_of(&[&["MULTI", "UNWATCH"]]),
                1..4 => self.script(),
                _ => self.command(&[READS, ROUGH_READS, WRITES]),
            });
        }
        let end = if self.0.random_ratio(1, 10) { "DISCARD" } else { "EXEC" };
        commands.push(self.fill(end));
        commands
    }

    /// Redis treats a write of the watching connection like that of any other.
    fn watched_transaction(&mut self) -> Vec<Words> {
        let mut commands = vec![self.fill("WATCH key ?key ?key")];
        for _ in 0..self.0.random_range(1..4) {
            commands.push(self.one_of(&[WRITES, &["GET key", "DEL key", "UNWATCH"]]));
        }
        commands.extend(self.transaction());
        commands
    }

    fn script(&mut self) -> Words {
        let mut source = "local r = {}\n".to_owned();
        for _ in 0..self.0.random_range(1..6) {
            let mut statement = self.pick(STATEMENTS).to_owned();
            while statement.contains("CALL") {
                let words: Vec<_> =
                    self.command(&[READS, WRITES]).iter().map(|word| lua_string(word)).collect();
                statement = statement.replacen("CALL", &words.join(", "), 1);
            }
            source += &(statement + "\n");
        }
        source += self.pick(&["return r", "return r", "return r[1]"]);
        let name = if self.0.random_ratio(1, 10) { "EVAL_RO" } else { "EVAL" };
        [vec![name.into(), source.into()], self.fill("1 key value")].concat()
    }

    /// A command that sometimes lacks its last word, or has one too many.
    fn command(&mut self, forms: &[&[&str]]) -> Words {
        let mut words = self.one_of(forms);
        match self.0.random_range(0..60) {
            0 if words.len() > 1 => words.truncate(words.len() - 1),
            1 => words.push("WHAT".into()),
            2..10 => words[0].make_ascii_lowercase(),
            _ => {}
        }
        words
    }

    fn one_of(&mut self, forms: &[&[&str]]) -> Words {
        let form = self.pick(&forms.concat());
        self.fill(form)
    }

    fn fill(&mut self, form: &str) -> Words {
        let mut words = Vec::new();
        for word in form.split(' ') {
            if !word.starts_with('?') || self.0.random() {
                words.extend(self.expand(word.trim_start_matches('?')));
            }
        }
        words
    }

    fn expand(&mut self, word: &str) -> Words {
        // Relative TTLs are far apart, so that `GT` and `LT` do not compare when they were set.
        let ttl = self.0.random_range(1..1_000_000_i64) * 1_000;
        let deadline = FAR_FUTURE + self.0.random_range(0..3);
        let is_odd = self.0.random_ratio(1, 8);
        let word: Vec<u8> = match word {
            "key" => self.pick(KEYS).into(),
            "value" if self.0.random() => self.pick(VALUES).into(),
            "value" | "number" => self.pick(NUMBERS).into(),
            "float" if self.0.random() => self.pick(FLOATS).into(),
            "float" => format!("{}e{}", self.0.random::<i64>(), self.0.random_range(-36..4)).into(),
            "offset" => self.pick(&["0", "1", "2", "9", "-1", "x"]).into(),
            "pattern" => self.pick(PATTERNS).into(),
            "database" if is_odd => self.pick(&["16", "-1", "x"]).into(),
            "database" => self.pick(DATABASES).into(),
            "seconds" | "millis" | "unix-seconds" if is_odd && self.0.random() => i64::MAX.to_string().into(),
            "seconds" | "millis" | "unix-seconds" | "unix-millis" if is_odd => self.pick(BAD_TIMES).into(),
            "unix-seconds" | "unix-millis" if self.0.random_ratio(1, 8) => "1000".into(),
            "seconds" => ttl.to_string().into(),
            "millis" => (ttl * 1_000).to_string().into(),
            "unix-seconds" => deadline.to_string().into(),
            "unix-millis" => (deadline * 1_000 + self.pick(&[0, 499, 500])).to_string().into(),
            "if" => self.pick(&["NX", "XX", "gt", "LT"]).into(),
            "option" => return self.one_of(&[&["NX", "Xx", "GET", "KEEPTTL", "expiry"]]),
            "expiry" => {
                return self.one_of(&[&["EX seconds", "Px millis", "EXAT unix-seconds", "PXAT unix-millis"]]);
            }
            literal => literal.into(),
        };
        vec![word]
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        *choices.choose(&mut self.0).expect("a choice")
    }
}

fn lua_string(bytes: &[u8]) -> String {
    let escape = |byte: &u8| match byte {
        b'0'..=b'9' | b'A'..=b'Z' | b'a'..=b'z' | b'-' | b'.' => char::from(*byte).to_string(),
        _ => format!("\\{byte:03}"),
    };
    format!("'{}'", bytes.iter().map(escape).collect::<String>())
}
