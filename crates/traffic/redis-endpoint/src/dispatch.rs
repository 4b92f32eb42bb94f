//! Handles a client's commands according to the state of its connection: database, protocol,
//! transaction and subscriptions.
//!
//! Clients normally share one server connection. A client gets a *dedicated* one for `WATCH` and
//! blocking commands, because Redis ties those to a connection. A transaction is collected here,
//! and sent as one block at `EXEC`.

mod connection_commands;
mod transaction;

use crate::commands::{CommandClass, LocalCommand, TransactionCommand};
use crate::frame::{CommandArguments, Protocol, bulk};
use crate::outbox::{Flush, Outbox};
use crate::queries::Query;
use crate::refusals::is_temporary_refusal;
use crate::request::{QueryReply, Request};
use crate::server_connection::ServerConnection;
use crate::server_connections::ServerConnections;
use crate::subscriber::Subscriber;
use crate::watch::Watch;
use bytes::Bytes;
use connection_commands::ClientSession;
use std::rc::Rc;
use std::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};
use transaction::Transaction;

/// The state of one client's connection.
pub(crate) struct Dispatcher {
    servers: Rc<ServerConnections>,
    /// The server connection for the selected database and protocol.
    pub(crate) server: Rc<ServerConnection>,
    /// Closes `server`, if this client has it alone. `WATCH` and blocking commands need that.
    dedicated: Option<DropGuard>,
    watch: Option<Watch>,
    pub(crate) outbox: Rc<Outbox>,
    pub(crate) session: ClientSession,
    transaction: Option<Transaction>,
    subscriber: Option<Subscriber>,
    /// The reply to the query for which the next command waits.
    query_reply: Option<QueryReply>,
    /// Whether the client has sent a blocking command. The end of its input then ends its commands.
    pub(crate) has_sent_blocking_command: bool,
    /// The number of server losses when this client first sent a script that could not be kept.
    losses_at_unkept_script: Option<u64>,
}

impl Dispatcher {
    pub(crate) fn new(servers: Rc<ServerConnections>, outbox: Rc<Outbox>, id: u64) -> Self {
        let server = servers.of(0, Protocol::Resp2);
        let session = ClientSession::new(id);
        Self {
            servers,
            server,
            dedicated: None,
            watch: None,
            outbox,
            session,
            transaction: None,
            subscriber: None,
            query_reply: None,
            has_sent_blocking_command: false,
            losses_at_unkept_script: None,
        }
    }

    /// Whether ordinary commands go straight to the server.
    pub(crate) fn forwards_directly(&self) -> bool {
        self.transaction.is_none() && !self.is_in_subscriber_mode()
    }

    /// Gives the client its own connection if its library needs that. Such a library repeats a
    /// command after a closed connection, so another client's timeout must not end the connection.
    pub(crate) fn dedicate_for_library(&mut self) {
        if self.session.closes_on_failure {
            self.dedicate();
        }
    }

    /// In version 2, a subscribed connection accepts only a few commands.
    fn is_in_subscriber_mode(&self) -> bool {
        self.subscriber
            .as_ref()
            .is_some_and(Subscriber::is_subscribed)
            && self.session.protocol == Protocol::Resp2
    }

    /// Returns the final class of a command, which may need a query to the server. The class stays
    /// `Undecided` until the reply has arrived, and the caller must then ask again. If no server
    /// answers, the command gets that error here, and becomes `Nothing`.
    pub(crate) fn resolve(
        &mut self,
        message: &[u8],
        class: CommandClass,
        received_at: Instant,
    ) -> CommandClass {
        let CommandClass::Undecided(query) = class else {
            return class;
        };

        // No command blocks within a transaction, and subscriber mode rejects them all.
        if query == Query::Description && !self.forwards_directly() {
            return CommandClass::Once;
        }

        let classifier = &self.servers.classifier;
        let name = CommandArguments::of(message).next().unwrap_or_default();
        let Some(pending) = self.query_reply.clone() else {
            if let Some(remembered) = classifier.remembered(name) {
                return remembered;
            }

            let reply = self.query_reply.insert(QueryReply::default());
            let request = Request::query(
                classifier.encode(query, name),
                reply,
                received_at,
                &self.outbox,
            );
            self.server.forget_cached(message);
            self.server.submit(request);
            return class;
        };
        let Some(reply) = pending.get() else {
            return class;
        };

        self.query_reply = None;
        if is_temporary_refusal(reply) {
            self.fail(reply);
            return CommandClass::Nothing;
        }
        classifier.classify(query, name, reply)
    }

    /// Whether a command must wait for all earlier replies. It may change the server connection,
    /// and later commands could then overtake earlier ones.
    pub(crate) fn must_wait(&self, class: CommandClass) -> bool {
        let changes_connection = match class {
            CommandClass::Undecided(_) => return true,
            CommandClass::Local(
                LocalCommand::Client | LocalCommand::Hello | LocalCommand::Reset,
            ) => true,
            CommandClass::Local(LocalCommand::Select) => self.dedicated.is_some(),
            CommandClass::Transaction(TransactionCommand::Watch)
            | CommandClass::Unshared
            | CommandClass::CountsSubscribers
            | CommandClass::Blocking(_) => self.dedicated.is_none(),
            // A message must not be published before the same client's subscription has arrived.
            CommandClass::Publish => self
                .subscriber
                .as_ref()
                .is_some_and(Subscriber::has_pending),
            _ => false,
        };
        changes_connection && self.outbox.unanswered_commands() > 0
    }

    pub(crate) fn answer(&self, answer: &[u8]) {
        self.outbox
            .answer(self.outbox.reserve_places(1), answer, 1, Flush::Now);
    }

    /// Answers a command with the text of an error.
    pub(crate) fn reject(&mut self, error: &str) {
        self.fail(format!("-ERR {error}\r\n").as_bytes());
    }

    /// Answers a command with an error reply, which also fails an open transaction.
    fn fail(&mut self, reply: &[u8]) {
        if let Some(transaction) = &mut self.transaction {
            transaction.abort();
        }
        self.answer(reply);
    }

    /// Handles one command that is not part of a batch.
    ///
    /// The command is answered here, queued in the open transaction, or sent to the server. The
    /// order of the arms matters: those before `_ if is_subscribed` also apply in subscriber mode.
    ///
    /// The caller must hold the command back while `must_wait` is true, and must check
    /// `session.must_close` afterwards. The command's timeout runs from `received_at`.
    pub(crate) fn take(&mut self, message: Bytes, class: CommandClass, received_at: Instant) {
        use CommandClass::{
            Blocking, CallsScript, CountsSubscribers, DefinesScript, Local, Nothing, Once, Publish,
            Read, Refused, Repeatable, Scan, Subscribe, Undecided, Unshared, Unsubscribe,
        };

        let name = || printable_name(CommandArguments::of(&message).next().unwrap_or_default());
        let is_subscribed = self.is_in_subscriber_mode();

        match (class, &mut self.transaction) {
            (Nothing, _) => {}
            (DefinesScript { at, once }, _) => {
                if let Some(text) = CommandArguments::of(&message).nth(at) {
                    self.keep_script(text);
                }
                self.take(message, if once { Once } else { Repeatable }, received_at);
            }
            (CallsScript, _) => self.call_script(message, received_at),
            // These are ordinary commands within a transaction, in which Redis does not block.
            (Blocking(_) | Scan { .. } | CountsSubscribers, Some(_)) => {
                self.take(message, Once, received_at);
            }
            (Unshared | Undecided(_), _) => {
                self.dedicate();
                self.take(message, Once, received_at);
            }
            (Refused(why), _) => self.reject(&format!(
                "twinsite: '{}' does not go through this endpoint: {why}",
                name()
            )),
            // As in Redis, these two act at once, even in a transaction or in subscriber mode.
            (Local(command @ (LocalCommand::Quit | LocalCommand::Reset)), _) => {
                self.take_local(command, &message);
            }
            (
                Read | Repeatable | Once | Publish | Local(LocalCommand::Ping | LocalCommand::Echo),
                Some(transaction),
            ) => {
                let reply = transaction.queue(&message);
                self.answer(reply);
            }
            // Inside the block, these would change the state of the server connection, which other
            // clients may share.
            (Local(_) | Subscribe(_) | Unsubscribe(_), Some(_)) => {
                self.reject(&format!(
                    "twinsite: '{}' is not supported in a transaction; send it before MULTI",
                    name()
                ));
            }
            (Subscribe(kind), None) => self.subscriber().subscribe(kind, &message),
            (Unsubscribe(kind), None) => self.subscriber().unsubscribe(kind, &message),
            // In subscriber mode, Redis answers `PING` with an array.
            (Local(LocalCommand::Ping), None) if is_subscribed => {
                let text = bulk(CommandArguments::of(&message).nth(1).unwrap_or_default());
                self.answer(&[&b"*2\r\n$4\r\npong\r\n"[..], &text].concat());
            }
            _ if is_subscribed => self.reject(&format!(
                "Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / \
                 RESET are allowed in this context",
                name().to_lowercase()
            )),
            (CommandClass::Transaction(command), _) => {
                self.take_transaction(command, message, received_at);
            }
            (Local(command), None) => self.take_local(command, &message),
            (Blocking(syntax), None) => {
                // On the shared connection, the command would block all other clients.
                self.dedicate();
                self.has_sent_blocking_command = true;
                self.server.submit(Request::blocking(
                    message,
                    syntax,
                    received_at,
                    &self.outbox,
                ));
            }
            (Publish, None) => {
                self.server
                    .submit(Request::publish(message, received_at, &self.outbox));
            }
            (Scan { cursor_at }, None) => {
                let request = Request::scan(message, cursor_at, received_at, &self.outbox);
                self.server.submit(request);
            }
            (CountsSubscribers, None) => {
                self.dedicate();
                let request = Request::count_subscribers(message, received_at, &self.outbox);
                self.server.submit(request);
            }
            (Read, None) => {
                self.server
                    .submit(Request::read(message, 1, received_at, &self.outbox));
            }
            (Repeatable, None) => {
                self.server
                    .submit(Request::new(message, 1, false, received_at, &self.outbox));
            }
            (Once, None) => self
                .server
                .submit(Request::once(message, received_at, &self.outbox)),
        }
    }

    /// Keeps a script, so that the endpoint can load it into the next server. If the store is full,
    /// only the current server has the script, and the next loss of a server takes it away.
    fn keep_script(&mut self, text: &[u8]) {
        let is_kept = self.servers.scripts.remember(text);
        if !is_kept {
            self.losses_at_unkept_script
                .get_or_insert(self.servers.scripts.losses());
        }
    }

    /// Handles the call of a script as an ordinary command, unless one of this client's scripts is
    /// lost. The close then makes the client reconnect, and send its scripts again.
    fn call_script(&mut self, message: Bytes, received_at: Instant) {
        let has_lost_script = self
            .losses_at_unkept_script
            .is_some_and(|losses| losses != self.servers.scripts.losses());
        if has_lost_script {
            tracing::warn!(
                "connection closed: the new server lacks one of its scripts, because \
                 clients have sent too many"
            );
            self.session.must_close = true;
        } else {
            self.take(message, CommandClass::Once, received_at);
        }
    }

    fn subscriber(&mut self) -> &Subscriber {
        self.subscriber.get_or_insert_with(|| {
            Subscriber::start(&self.servers, &self.outbox, self.session.protocol)
        })
    }

    /// Answers a local command, and switches the server connection if the session needs another.
    fn take_local(&mut self, command: LocalCommand, message: &[u8]) {
        let before = (self.session.database, self.session.protocol);
        let answer = self.session.answer(command, CommandArguments::of(message));
        self.answer(&answer);

        let database = self.session.database;
        let protocol = self.session.protocol;
        let is_reset = answer == b"+RESET\r\n";
        if is_reset {
            self.transaction = None;
            self.subscriber = None;
            self.watch = None;
        }

        if is_reset || (database, protocol) != before {
            self.server = self.servers.of(database, protocol);
            self.dedicated = None;
            if let Some(subscriber) = &self.subscriber {
                subscriber.set_protocol(protocol);
            }

            // The watch belonged to the former connection.
            if let Some(watch) = &self.watch {
                watch.forget();
            }
        }
        self.choose_kind_of_failure();
    }

    /// During a watch, every client gets errors. redis-py would report a close as a conflict.
    fn choose_kind_of_failure(&self) {
        let closes = self.session.closes_on_failure && self.watch.is_none();
        self.outbox.set_closes_on_failure(closes);
    }

    /// Handles a command that controls a transaction. The server sees no transaction before `EXEC`.
    fn take_transaction(
        &mut self,
        command: TransactionCommand,
        message: Bytes,
        received_at: Instant,
    ) {
        match (command, &mut self.transaction) {
            (TransactionCommand::Multi, Some(_)) => {
                self.answer(b"-ERR MULTI calls can not be nested\r\n");
            }
            (TransactionCommand::Watch, Some(_)) => {
                self.answer(b"-ERR WATCH inside MULTI is not allowed\r\n");
            }
            (TransactionCommand::Exec, None) => self.answer(b"-ERR EXEC without MULTI\r\n"),
            (TransactionCommand::Discard, None) => self.answer(b"-ERR DISCARD without MULTI\r\n"),
            (TransactionCommand::Multi, None) => {
                self.transaction = Some(Transaction::new());
                self.answer(b"+OK\r\n");
            }
            // Redis queues `UNWATCH` like any other command, so the watch lasts until `EXEC`.
            (TransactionCommand::Unwatch, Some(transaction)) => {
                let reply = transaction.queue(&message);
                self.answer(reply);
            }
            // Only `UNWATCH` outside a transaction and `DISCARD` inside one get here. Both end the
            // watch.
            (TransactionCommand::Unwatch | TransactionCommand::Discard, _) => {
                self.discard(b"+OK\r\n", received_at);
            }
            (TransactionCommand::Watch, None) => self.watch(message, received_at),
            (TransactionCommand::Exec, Some(_)) => self.exec(received_at),
        }
        self.choose_kind_of_failure();
    }

    /// Gives this client a server connection of its own.
    fn dedicate(&mut self) {
        if self.dedicated.is_none() {
            let stop = CancellationToken::new();
            let own = self
                .servers
                .connect(self.session.database, self.session.protocol, &stop);
            own.inherit_outage(&self.server);
            self.server = own;
            self.dedicated = Some(stop.drop_guard());
        }
    }

    fn watch(&mut self, message: Bytes, received_at: Instant) {
        self.dedicate();
        let watch = self.watch.get_or_insert_default().clone();
        self.server
            .submit(Request::watch(message, watch, received_at, &self.outbox));
    }

    fn exec(&mut self, received_at: Instant) {
        let Some((block, hidden)) = self.transaction.take().and_then(Transaction::finish) else {
            return self.discard(
                b"-EXECABORT Transaction discarded because of previous errors.\r\n",
                received_at,
            );
        };

        self.server.submit(Request::transaction(
            block,
            hidden,
            self.watch.take(),
            received_at,
            &self.outbox,
        ));
    }

    /// Ends the transaction and the watch.
    fn discard(&mut self, reply: &[u8], received_at: Instant) {
        self.transaction = None;

        // Only the client's own connection can still have the watch.
        if self.watch.take().is_some() && self.dedicated.is_some() {
            self.server.submit(Request::unwatch(received_at));
        }
        self.answer(reply);
    }
}

/// Truncates and sanitises a command name for use in a reply.
fn printable_name(name: &[u8]) -> String {
    name.iter()
        .take(32)
        .map(|byte| {
            if byte.is_ascii_graphic() {
                char::from(*byte)
            } else {
                '?'
            }
        })
        .collect()
}
