//! Compares the Lua scripts with the simulation's model of them (`sim/src/cluster/redis_data.rs`).
//! Both get the same commands, and must give the same responses and store the same data, to the
//! millisecond.

#[path = "../../../../tools/sim/src/cluster/redis/data.rs"]
mod redis_data;
#[path = "../../src/redis/scripts.rs"]
mod scripts;

use crate::name;
use crate::redis_server::RedisServer;
use redis::aio::MultiplexedConnection;
use redis_data::{Answer, Call, Data, ExpiringValue, ScriptCommand, sortable};
use scripts::Scripts;
use std::collections::BTreeMap;
use twinsite_model::{RoomKey, SessionToken, UpstreamName};
use twinsite_rooms::{PinUpdate, RoomPin};
use twinsite_test_support::is_strict;

/// Number of commands compared per seed, and the maximum number sent, because a busy machine needs
/// more.
const COMPARED: u32 = 3_000;
const COMMANDS_MAX: u32 = 60_000;
const PREFIX: &str = "twinsite:{meet}:";

/// A script that atomically dumps each of our keys with its expiry and value.
const DUMP: &str = r"
local all = {}
for _, key in ipairs(redis.call('KEYS', ARGV[1] .. '*')) do
  local kind = redis.call('TYPE', key)['ok']
  local value = {}
  if kind == 'string' then value = {redis.call('GET', key)} end
  if kind == 'hash' then value = redis.call('HGETALL', key) end
  if kind ~= 'stream' then
    all[#all + 1] = {key, string.format('%.0f', redis.call('PEXPIRETIME', key)), value}
  end
end
return all
";

struct Fixture {
    connection: MultiplexedConnection,
    scripts: Scripts,
    random: fastrand::Rng,
    audited: bool,
    data: Data,
    base: u64,
}

fn pin_key(room: RoomKey) -> String {
    format!("{PREFIX}pin:{room}")
}

/// Converts the response to `TIME`.
const fn millis((seconds, micros): (u64, u64)) -> u64 {
    seconds * 1_000 + micros / 1_000
}

impl Fixture {
    async fn now(&mut self) -> u64 {
        millis(
            redis::cmd("TIME")
                .query_async(&mut self.connection)
                .await
                .unwrap(),
        )
    }

    async fn dump(&mut self) -> Data {
        let mut dump = redis::cmd("EVAL");
        dump.arg(DUMP).arg(0).arg(PREFIX);

        let all: Vec<(String, String, Vec<String>)> =
            dump.query_async(&mut self.connection).await.unwrap();

        let mut data = Data::default();
        for (key, until, values) in all {
            let rest = key.strip_prefix(PREFIX).unwrap();
            let fields = || {
                values
                    .chunks(2)
                    .map(|pair| (pair[0].clone(), pair[1].clone()))
            };
            if rest == "token" {
                assert_eq!(until, "-1", "a fence that expires is none");
                let fields: BTreeMap<_, _> = fields().collect();
                data.token = Some((
                    fields["token"].parse().unwrap(),
                    fields["born"].parse().unwrap(),
                ));
                continue;
            }

            if rest == "audit-refused" {
                continue;
            }

            let until = until.parse().unwrap();
            if let Some(room) = rest.strip_prefix("pin:") {
                let pin = ExpiringValue {
                    value: values[0].parse().unwrap(),
                    until,
                };
                data.pins.insert(room.parse().unwrap(), pin);
            } else if rest.starts_with("node:") {
                data.presence.insert(
                    key,
                    ExpiringValue {
                        value: values[0].parse().unwrap(),
                        until,
                    },
                );
            } else {
                data.hashes.insert(
                    key,
                    ExpiringValue {
                        value: fields().collect(),
                        until,
                    },
                );
            }
        }
        data
    }

    fn token(&mut self) -> SessionToken {
        SessionToken::new(1, self.base + self.random.u64(..3))
    }

    fn room(&mut self) -> RoomKey {
        RoomKey([self.random.u8(..6); 16])
    }

    fn upstream(&mut self) -> UpstreamName {
        name(["one", "two", "three"][self.random.usize(..3)])
    }

    fn ttl(&mut self) -> u64 {
        [1, 3, 10, 60, 3_600_000][self.random.usize(..5)]
    }

    fn some_pin(&mut self, now: u64) -> PinUpdate {
        let room = self.room();
        let known = self
            .data
            .pins
            .get(&room)
            .map_or(now, |kept| kept.value.version);

        let version =
            [1, 2, known.saturating_sub(1), known, known, known + 1, now][self.random.usize(..7)];
        PinUpdate {
            room,
            pin: RoomPin {
                upstream: self.upstream(),
                version,
                token: self.token(),
            },
        }
    }

    fn call(&mut self, now: u64) -> Call {
        let not_after = [0, 0, now + 10_000, now - 1][self.random.usize(..4)];
        let ttl = self.ttl();

        let what = match self.random.u32(..10) {
            0..5 => ScriptCommand::Place {
                room: self.room(),
                proposal: self.upstream(),
                replace: self.random.bool().then(|| self.upstream()),
                ttl,
                peers_asked: self.random.bool(),
                settle: [0, 5, 200][self.random.usize(..3)],
            },
            5..8 => {
                let count = self.random.usize(1..=5);
                ScriptCommand::Keep {
                    pins: (0..count).map(|_| self.some_pin(now)).collect(),
                    ttl,
                }
            }
            8 => ScriptCommand::Beat {
                key: format!("{PREFIX}node:{}", self.random.u8(..3)),
                ttl,
            },
            _ => {
                let entries =
                    (0..self.random.usize(..3)).map(|n| (format!("room:{n}"), n.to_string()));
                ScriptCommand::Replace {
                    key: format!("{PREFIX}drains"),
                    entries: entries.collect(),
                    ttl,
                }
            }
        };

        Call {
            token: self.token(),
            not_after,
            what,
        }
    }

    /// Sends the command to the real server and returns its response, with the server's times
    /// before and after.
    async fn ask(&mut self, call: &Call) -> (u64, Vec<String>, u64) {
        let (script, keys) = match &call.what {
            ScriptCommand::Place { room, .. } => (&self.scripts.place, vec![pin_key(*room)]),
            ScriptCommand::Keep { pins, .. } => (
                &self.scripts.keep,
                pins.iter().map(|update| pin_key(update.room)).collect(),
            ),
            ScriptCommand::Beat { key, .. } => (&self.scripts.beat, vec![key.clone()]),
            ScriptCommand::Replace { key, .. } => (&self.scripts.replace, vec![key.clone()]),
        };

        let mut script = script.prepare_invoke();
        for key in ["token", "audit", "audit-refused"] {
            script.key(format!("{PREFIX}{key}"));
        }
        script.key(keys);
        script
            .arg(sortable(call.token))
            .arg(call.not_after)
            .arg(1)
            .arg(if self.audited { 100 } else { 0 });

        match &call.what {
            ScriptCommand::Place {
                room,
                proposal,
                replace,
                ttl,
                peers_asked,
                settle,
            } => {
                let replace = replace.as_ref().map_or("", UpstreamName::as_str);
                script
                    .arg(proposal.as_str())
                    .arg(replace)
                    .arg(*ttl)
                    .arg(u8::from(*peers_asked));
                script.arg(*settle).arg(room.to_string());
            }
            ScriptCommand::Keep { pins, ttl } => {
                script.arg(*ttl);
                for PinUpdate { pin, .. } in pins {
                    script
                        .arg(pin.version)
                        .arg(sortable(pin.token))
                        .arg(pin.upstream.as_str());
                }
            }
            ScriptCommand::Beat { ttl, .. } => {
                script.arg(*ttl);
            }
            ScriptCommand::Replace { ttl, entries, .. } => {
                script.arg(*ttl).arg("drains");
                for (field, value) in entries {
                    script.arg(field).arg(value);
                }
            }
        }

        // In one transaction, the three commands mostly share a millisecond, also on a busy
        // machine.
        let mut timed = redis::pipe();
        timed
            .atomic()
            .cmd("TIME")
            .invoke_script(&script)
            .cmd("TIME");

        let (before, answer, after): (_, Vec<redis::Value>, _) =
            timed.query_async(&mut self.connection).await.unwrap();
        let answer = answer
            .into_iter()
            .map(|value| redis::from_redis_value(value).unwrap())
            .collect();
        (millis(before), answer, millis(after))
    }
}

/// Converts the model's response to the scripts' wire format.
fn words(answer: Answer) -> Vec<String> {
    let blank = |blank: bool| if blank { "1" } else { "0" }.to_owned();
    let word = |word: &str| word.to_owned();
    match answer {
        Answer::Late => vec![word("LATE")],
        Answer::Stale { seen, known: None } => vec![word("STALE"), sortable(seen)],
        Answer::Stale {
            seen,
            known: Some(pin),
        } => vec![word("STALE"), sortable(seen), pin.to_string()],
        Answer::StaleBeat { seen, now } => vec![word("STALE"), sortable(seen), now.to_string()],
        Answer::New(pin) => vec![word("NEW"), pin.to_string()],
        Answer::Kept(pin) => vec![word("KEPT"), pin.to_string()],
        Answer::Ask => vec![word("ASK")],
        Answer::Confirmed { blank: was, pins } => [word("OK"), blank(was)]
            .into_iter()
            .chain(pins.iter().map(ToString::to_string))
            .collect(),
        Answer::Beaten { blank: was, now } => vec![word("OK"), blank(was), now.to_string()],
        Answer::Replaced => vec![word("OK")],
    }
}

fn assert_same(model: &Data, real: &Data, seed: u64, step: u32) {
    assert_eq!(model.token, real.token, "seed {seed}, step {step}");
    assert_eq!(model.pins, real.pins, "seed {seed}, step {step}");
    assert_eq!(model.presence, real.presence, "seed {seed}, step {step}");
    assert_eq!(model.hashes, real.hashes, "seed {seed}, step {step}");
}

#[tokio::test]
async fn the_simulations_model_matches_the_scripts() {
    let Some(server) = RedisServer::start(&[]).await else {
        return;
    };

    let mut came: BTreeMap<String, u32> = BTreeMap::new();
    for seed in 1..=if is_strict() { 4 } else { 2 } {
        let mut bench = Fixture {
            connection: server.connect().await,
            scripts: Scripts::new(),
            random: fastrand::Rng::with_seed(seed),
            audited: seed % 2 == 0,
            data: Data::default(),
            base: 0,
        };
        let _: String = redis::cmd("FLUSHALL")
            .query_async(&mut bench.connection)
            .await
            .unwrap();

        for script in [
            &bench.scripts.place,
            &bench.scripts.keep,
            &bench.scripts.beat,
            &bench.scripts.replace,
        ] {
            script.load_async(&mut bench.connection).await.unwrap();
        }

        let mut compared = 0;
        let mut step = 0;

        while compared < COMPARED {
            step += 1;
            assert!(step < COMMANDS_MAX, "only {compared} could be compared");
            if bench.random.u32(..300) == 0 {
                let _: String = redis::cmd("FLUSHALL")
                    .query_async(&mut bench.connection)
                    .await
                    .unwrap();
                bench.data = Data::default();
            }

            bench.base += u64::from(bench.random.u32(..50) == 0);
            let now = bench.now().await;
            let call = bench.call(now);
            let (before, answer, after) = bench.ask(&call).await;
            bench.data.forget(before);
            if after != before {
                // The command crossed a millisecond boundary, so the script's clock value is
                // unknown.
                bench.data = bench.dump().await;
                continue;
            }

            let mut expected = words(bench.data.apply(&call, before));
            if matches!(call.what, ScriptCommand::Place { .. })
                && expected.len() == 2
                && expected[0] == "STALE"
            {
                expected.push(String::new());
            }

            assert_eq!(expected, answer, "seed {seed}, step {step}: {call:?}");
            *came
                .entry(format!("{} {}", kind(&call.what), answer[0]))
                .or_default() += 1;
            compared += 1;
            if step.is_multiple_of(50) {
                let mut real = bench.dump().await;
                let after = bench.now().await;
                bench.data.forget(after);
                real.forget(after);
                assert_same(&bench.data, &real, seed, step);
            }
        }
    }

    for needed in [
        "place LATE",
        "place STALE",
        "place ASK",
        "place NEW",
        "place KEPT",
        "keep OK",
        "keep STALE",
        "beat OK",
        "beat STALE",
        "replace OK",
        "replace STALE",
    ] {
        assert!(
            came.contains_key(needed),
            "{needed} never came up: {came:?}"
        );
    }
}

fn kind(what: &ScriptCommand) -> &'static str {
    match what {
        ScriptCommand::Place { .. } => "place",
        ScriptCommand::Keep { .. } => "keep",
        ScriptCommand::Beat { .. } => "beat",
        ScriptCommand::Replace { .. } => "replace",
    }
}
