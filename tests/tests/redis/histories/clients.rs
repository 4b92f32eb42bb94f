//! Clients at both endpoints that share registers, a counter, queues and a watched key, and record
//! their calls.

use super::call::{Call, Command, INCREMENT_DIGEST, INCREMENT_SCRIPT, Outcome, now};
use crate::redis::fixture::{RedisLab, SOON};
use fastrand::Rng;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{JoinHandle, sleep};
use std::time::Duration;
use twinsite_tests::{RedisClient, retry, wait_until};

const REGISTERS: [&str; 3] = ["register:a", "register:b", "register:c"];
const COUNTER: &str = "counter";
/// A queue whose consumers are mostly blocked.
const JOBS: &str = "queue:jobs";
/// A queue that mostly has elements.
const BACKLOG: &str = "queue:backlog";
const WATCHED: &str = "watched";
/// Longest pause between two calls of a client.
const PAUSE_MAX: Duration = Duration::from_millis(30);
/// The errors with which a server declines to execute a command.
const SERVER_REFUSALS: [&str; 6] = [
    "-MISCONF",
    "-NOREPLICAS",
    "-READONLY",
    "-BUSY",
    "-LOADING",
    "-EXECABORT",
];

/// The next value or job. Each is unique, so that a reply identifies its write.
static SEQUENCE: AtomicU64 = AtomicU64::new(1_000_000);

#[derive(Clone, Copy)]
enum Role {
    Registers,
    Counter,
    Producer,
    Consumer,
    Backlog,
    /// Runs transactions on the shared key, and on a key that nobody else writes.
    Watcher,
}

impl Role {
    /// The clients of one endpoint.
    const ALL: [Self; 8] = [
        Self::Registers,
        Self::Registers,
        Self::Counter,
        Self::Producer,
        Self::Consumer,
        Self::Consumer,
        Self::Backlog,
        Self::Watcher,
    ];

    fn choose(self, own_key: &'static str, random: &mut Rng) -> (&'static str, Command) {
        let register = random.choice(REGISTERS).unwrap();
        let value = SEQUENCE.fetch_add(1, Ordering::Relaxed);
        let swap = Command::Swap { read: None, value };
        match (self, random.u8(..100)) {
            (Self::Registers, ..35) => (register, Command::Set(value)),
            (Self::Registers, 35..50) => (register, Command::Delete),
            (Self::Registers, _) => (register, Command::Get),
            (Self::Counter, ..40) => (COUNTER, Command::Increment),
            (Self::Counter, 40..80) => (COUNTER, Command::ScriptIncrement),
            (Self::Counter, _) => (COUNTER, Command::Get),
            (Self::Producer, _) => (JOBS, Command::Push(value)),
            (Self::Consumer, _) => (JOBS, Command::BlockingPop),
            (Self::Backlog, ..45) => (BACKLOG, Command::Push(value)),
            (Self::Backlog, _) => (BACKLOG, Command::Pop),
            (Self::Watcher, ..30) => (WATCHED, swap),
            (Self::Watcher, _) => (own_key, swap),
        }
    }
}

struct Client {
    name: String,
    connection: RedisClient,
    history: Vec<Call>,
}

impl Client {
    /// Sends a command, and records the call. After an error, waits until the server answers again.
    ///
    /// An abandoned command must not overtake its client's later commands. So a call with an
    /// unknown outcome ends with that answer.
    fn call(&mut self, key: &'static str, command: Command) -> Outcome {
        let began = now();
        let (command, outcome) = match command {
            Command::Swap { value, .. } => self.swap(key, value),
            _ => (command, self.send(key, command)),
        };

        if !matches!(outcome, Outcome::Reply(_) | Outcome::Conflict) {
            retry("an answer after an error", SOON, || {
                match self.send(COUNTER, Command::Get) {
                    Outcome::Reply(_) | Outcome::Conflict => Ok(()),
                    Outcome::Refused(error) | Outcome::Unknown(error) => Err(error),
                }
            });
        }

        self.history.push(Call {
            client: self.name.clone(),
            key,
            command,
            outcome: outcome.clone(),
            began,
            ended: now(),
        });
        outcome
    }

    fn ask(&mut self, text: &str) -> String {
        let words: Vec<_> = text.split(' ').collect();
        let reply = self.connection.ask(&words);
        reply.expect("the endpoint replies, and keeps the connection")
    }

    /// Watches and reads a key, and then sets it in a transaction.
    fn swap(&mut self, key: &str, value: u64) -> (Command, Outcome) {
        let watched = self.ask(&format!("WATCH {key}"));
        let read = match self.send(key, Command::Get) {
            Outcome::Reply(read) if watched == "+OK" => read,
            failed => {
                self.ask("UNWATCH");
                let outcome = Outcome::Refused(format!("{watched}, {failed:?}"));
                return (Command::Swap { read: None, value }, outcome);
            }
        };

        let command = Command::Swap { read, value };
        self.ask("MULTI");
        self.ask(&format!("SET {key} {value}"));
        let outcome = match self.ask("EXEC").as_str() {
            "*1" => {
                assert_eq!(self.connection.receive().unwrap(), "+OK");
                Outcome::Reply(Some(1))
            }
            "*-1" => Outcome::Conflict,
            error => classify(command, error.to_owned()),
        };
        (command, outcome)
    }

    fn send(&mut self, key: &str, command: Command) -> Outcome {
        let text = command.text(key);
        let mut reply = self.ask(&text);
        if reply == "*2" {
            assert_eq!(self.connection.receive().unwrap(), key);
            reply = self.connection.receive().unwrap();
        }

        match (command, reply.as_str()) {
            (Command::Set(_), "+OK")
            | (Command::Get | Command::Pop, "$-1")
            | (Command::BlockingPop, "*-1") => Outcome::Reply(None),
            _ if reply.starts_with('-') => classify(command, reply),
            _ => match reply.trim_start_matches(':').parse() {
                Ok(number) => Outcome::Reply(Some(number)),
                Err(error) => panic!("{text}: unexpected reply {reply}: {error}"),
            },
        }
    }

    /// Reads every key and empties the queues, so that the last writes are checked too.
    fn read_back(&mut self) {
        for key in REGISTERS.into_iter().chain([COUNTER, WATCHED]) {
            self.call(key, Command::Get);
        }
        for queue in [JOBS, BACKLOG] {
            while matches!(self.call(queue, Command::Pop), Outcome::Reply(Some(_))) {}
        }
    }
}

/// Returns what an error promises about its command.
fn classify(command: Command, error: String) -> Outcome {
    let has_timed_out = error.starts_with("-TRYAGAIN");
    let is_unknown = error.contains("unknown whether this was done")
        || (has_timed_out && command.is_repeatable());
    if is_unknown {
        return Outcome::Unknown(error);
    }

    let is_refusal = SERVER_REFUSALS.iter().any(|code| error.starts_with(code));
    assert!(
        has_timed_out || is_refusal,
        "{command:?}: unexpected error {error}"
    );
    Outcome::Refused(error)
}

struct RunningClient {
    /// Number of answered calls.
    answers: Arc<AtomicU64>,
    thread: JoinHandle<Client>,
}

pub(super) struct Clients {
    stop: Arc<AtomicBool>,
    running: Vec<RunningClient>,
}

impl Clients {
    pub(super) fn start(lab: &RedisLab, random: &mut Rng) -> Self {
        let mut clients = Self {
            stop: Arc::default(),
            running: Vec::new(),
        };
        for (node, endpoint) in &lab.endpoints {
            for (number, role) in Role::ALL.into_iter().enumerate() {
                let client = Client {
                    name: format!("{node}/{number}"),
                    connection: endpoint.connect(),
                    history: Vec::new(),
                };
                clients.spawn(client, role, random.fork());
            }
        }
        clients
    }

    fn spawn(&mut self, mut client: Client, role: Role, mut random: Rng) {
        let stop = Arc::clone(&self.stop);
        let answers = Arc::new(AtomicU64::new(0));
        let counted = Arc::clone(&answers);
        let own_key = format!("watched:{}", client.name).leak();
        let thread = std::thread::spawn(move || {
            let loaded = client.connection.ask(&["SCRIPT", "LOAD", INCREMENT_SCRIPT]);
            assert_eq!(loaded.unwrap(), INCREMENT_DIGEST);

            while !stop.load(Ordering::Relaxed) {
                let (key, command) = role.choose(own_key, &mut random);
                if let Outcome::Reply(_) = client.call(key, command) {
                    counted.fetch_add(1, Ordering::Relaxed);
                }
                sleep(PAUSE_MAX.mul_f64(random.f64()));
            }
            client
        });
        self.running.push(RunningClient { answers, thread });
    }

    /// Waits until every client has got this many further answers.
    pub(super) fn wait_for_answers(&self, count: u64) {
        let answers = |client: &RunningClient| client.answers.load(Ordering::Relaxed);
        let before: Vec<_> = self.running.iter().map(answers).collect();
        for (client, before) in self.running.iter().zip(before) {
            wait_until("answers for every client", SOON, || {
                assert!(!client.thread.is_finished(), "a client has failed");
                answers(client) >= before + count
            });
        }
    }

    /// Stops the clients, and returns all their calls.
    pub(super) fn finish(self) -> Vec<Call> {
        self.stop.store(true, Ordering::Relaxed);
        let threads = self.running.into_iter().map(|client| client.thread);
        let mut clients: Vec<_> = threads.map(|thread| thread.join().unwrap()).collect();

        clients.iter_mut().for_each(Client::read_back);
        clients
            .into_iter()
            .flat_map(|client| client.history)
            .collect()
    }
}
