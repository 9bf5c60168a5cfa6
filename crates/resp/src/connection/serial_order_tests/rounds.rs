//! Generates the rounds. The commands of a round come from one theme, so that they meet on few keys.

use rand::{RngExt, rngs::StdRng, seq::IndexedRandom};

/// The deadline of every field and key that expires, in milliseconds.
pub(super) const DEADLINE_MS: i64 = 2_000_000_000_000;

/// Runs each argument as a command, and returns all replies.
const SCRIPT: &str = "local replies = {}
    for index, line in ipairs(ARGV) do
        local words = {}
        for word in string.gmatch(line, '%S+') do words[#words + 1] = word end
        replies[index] = redis.pcall(unpack(words))
    end
    return replies";

/// In these commands, `#` stands for a random digit.
struct Theme {
    /// The keys that a transaction may declare or watch.
    keys: &'static [&'static str],
    reads: &'static [&'static str],
    writes: &'static [&'static str],
}

const THEMES: [Theme; 6] = [
    Theme {
        keys: &["ids", "user:1", "settings"],
        reads: &["SORT ids BY nosort GET user:*->b", "GET settings", "SORT ids BY user:*->a"],
        writes: &["HINCRBY user:1 a 1", "HINCRBY user:1 b 1", "HSET user:1 new# #"],
    },
    Theme {
        keys: &["session", "user:2", "ids"],
        reads: &["HGET session code", "HLEN session", "SORT ids BY nosort GET user:*->code"],
        writes: &[
            "HPERSIST session FIELDS 1 code",
            "HPERSIST user:2 FIELDS 1 code",
            "HINCRBY user:2 code 1",
            "HSETNX session code #",
        ],
    },
    Theme {
        keys: &["voucher", "credit"],
        reads: &["GET voucher", "MGET voucher credit", "EXISTS voucher credit"],
        writes: &["SET voucher #", "DEL voucher", "GETDEL voucher", "INCRBY credit #"],
    },
    Theme {
        keys: &["queue", "board", "active"],
        reads: &["LRANGE queue 0 -1", "ZRANGE board 0 -1 WITHSCORES", "ZSCORE board m#"],
        writes: &[
            "LMOVE queue active LEFT RIGHT",
            "LPUSH queue #",
            "ZINCRBY board # m#",
            "ZREM board m#",
            "SORT queue LIMIT 0 9 STORE active",
            "RENAME active queue",
        ],
    },
    Theme {
        keys: &["ids", "weight:1", "weight:2", "sorted"],
        reads: &["SORT ids BY weight:* GET weight:*", "GET weight:1", "LRANGE sorted 0 -1"],
        writes: &[
            "MSET weight:1 # weight:2 #",
            "DEL weight:2",
            "SORT ids BY weight:* STORE sorted",
        ],
    },
    Theme {
        keys: &["settings", "active"],
        reads: &["KEYS *", "GET lease", "EXISTS active weight:2", "PEXPIRETIME lease"],
        writes: &["RENAME weight:2 active", "RENAME active weight:2", "PERSIST lease"],
    },
];

pub(super) type Command = Vec<String>;

/// One atomic operation: a command, a script or a `MULTI` block.
#[derive(Debug, Clone)]
pub(super) enum Transaction {
    Command(Command),
    Block(Vec<Command>),
}

#[derive(Debug, Clone)]
pub(super) enum Step {
    Run(Transaction),
    PassDeadline,
}

/// One transaction, and the steps that another node takes while it is in progress.
#[derive(Debug)]
pub(super) struct Round {
    pub(super) transaction: Transaction,
    pub(super) watched: Option<&'static str>,
    /// The number of steps between the `WATCH` and the transaction.
    pub(super) early_steps: usize,
    pub(super) steps: Vec<Step>,
    /// For each other step, how many calls the transaction makes to the store before it.
    pub(super) gaps: Vec<usize>,
}

pub(super) fn words(line: &str) -> Command {
    line.split(' ').map(str::to_owned).collect()
}

/// Returns the commands that create the keys. Those with twenty elements are paged.
pub(super) fn setup() -> Vec<Command> {
    let twenty = |element: fn(usize) -> String| (0..20).map(element).collect::<Vec<_>>().join(" ");
    let fields = twenty(|number| format!("filler{number} some-padding"));
    [
        format!("HSET user:1 a 1 b 2 {fields}"),
        format!("HSET user:2 a 3 b 4 code 5 {fields}"),
        format!("RPUSH queue {}", twenty(|number| format!("{number:012}"))),
        format!("ZADD board {}", twenty(|number| format!("{number} m{number}"))),
        "HSET session code 7 user 1".into(),
        format!("HPEXPIREAT session {DEADLINE_MS} FIELDS 1 code"),
        format!("HPEXPIREAT user:2 {DEADLINE_MS} FIELDS 1 code"),
        format!("SET lease 1 PXAT {DEADLINE_MS}"),
        "RPUSH ids 1 2".into(),
        "MSET settings on weight:1 5 weight:2 3".into(),
    ]
    .iter()
    .map(|line| words(line))
    .collect()
}

/// Returns a transaction that reads all data.
pub(super) fn dump() -> Transaction {
    let lines = [
        "HGETALL user:1",
        "HGETALL user:2",
        "HGETALL session",
        "LRANGE queue 0 -1",
        "LRANGE active 0 -1",
        "LRANGE sorted 0 -1",
        "ZRANGE board 0 -1 WITHSCORES",
        "MGET voucher credit weight:1 weight:2 active lease",
    ];
    Transaction::Block(lines.map(words).into())
}

impl Round {
    pub(super) fn generate(random: &mut StdRng) -> Self {
        let theme = THEMES.choose(random).unwrap();
        let mut lines: Vec<String> =
            (0..random.random_range(1..=4)).map(|_| theme.line(random, 0.4)).collect();
        // A key that is created after a listing counts as created after its transaction, which the
        // other node could disprove by reading the transaction's writes.
        if lines.iter().any(|line| line.starts_with("KEYS")) {
            lines.retain(|line| theme.reads.contains(&line.as_str()));
        }

        let mut watched = None;
        let transaction = match random.random_range(0..10) {
            0 => Transaction::Command(words(lines.first().unwrap())),
            1 => block(&lines),
            2..=4 => {
                watched = theme.keys.choose(random).copied();
                block(&lines)
            }
            _ => theme.script(random, lines),
        };

        let mut steps: Vec<Step> =
            (0..random.random_range(1..=3)).map(|_| Step::Run(theme.step(random))).collect();
        steps.insert(random.random_range(0..=steps.len()), Step::PassDeadline);

        let early_steps = if watched.is_some() { random.random_range(0..=steps.len()) } else { 0 };
        let gap_max = *[1, 3, 8].choose(random).unwrap();
        let gaps = (early_steps..steps.len()).map(|_| random.random_range(0..=gap_max)).collect();
        Self { transaction, watched, early_steps, steps, gaps }
    }
}

impl Theme {
    fn line(&self, random: &mut StdRng, share_of_writes: f64) -> String {
        let choices = if random.random_bool(share_of_writes) { self.writes } else { self.reads };
        let template = choices.choose(random).unwrap().chars();
        template
            .map(|sign| if sign == '#' { random.random_range('1'..='9') } else { sign })
            .collect()
    }

    fn step(&self, random: &mut StdRng) -> Transaction {
        let first = self.line(random, 0.7);
        if random.random_bool(0.7) {
            return Transaction::Command(words(&first));
        }
        block(&[first, self.line(random, 0.7)])
    }

    fn script(&self, random: &mut StdRng, lines: Vec<String>) -> Transaction {
        let declared: Vec<&str> =
            self.keys.iter().copied().filter(|_| random.random_bool(0.3)).collect();

        let mut command = vec!["EVAL".to_owned(), SCRIPT.to_owned(), declared.len().to_string()];
        command.extend(declared.into_iter().map(str::to_owned));
        command.extend(lines);
        Transaction::Command(command)
    }
}

fn block(lines: &[String]) -> Transaction {
    Transaction::Block(lines.iter().map(|line| words(line)).collect())
}
