//! Delivery by SMTP. The library's own transport is not used, because it uses its own resolver.

use crate::config::MailConfig;
use crate::error::DeliveryError;
use crate::message::{Message, NotificationUrgency};
use lettre::message::Mailbox;
use lettre::message::header::ContentType;
use lettre::transport::smtp::authentication::{Credentials, DEFAULT_MECHANISMS};
use lettre::transport::smtp::client::{SmtpConnection, TlsParameters};
use lettre::transport::smtp::extension::ClientId;
use lettre::transport::smtp::{Error as SmtpError, SMTP_PORT, SUBMISSION_PORT, SUBMISSIONS_PORT};
use percent_encoding::percent_decode_str;
use std::net::SocketAddr;
use std::time::{Duration, SystemTime};
use url::{Host, Url};

/// Timeout for resolving the server's name, and for each of its responses.
const TIMEOUT: Duration = Duration::from_secs(15);

/// The use of TLS that a server's URL asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Encryption {
    /// TLS from the first byte.
    Implicit,
    /// STARTTLS.
    Required,
    /// STARTTLS. On loopback, only if the server offers it.
    Opportunistic,
    /// The URL has no `tls` parameter: STARTTLS, except on loopback.
    Unspecified,
    /// No TLS, even for a password.
    Off,
}

/// The parts of `notify.mail.server`.
pub(crate) struct MailServer {
    host: String,
    pub(crate) host_and_port: String,
    encryption: Encryption,
    /// The name for the greeting, from the URL's path.
    hello_name: Option<String>,
    credentials: Option<Credentials>,
}

impl MailServer {
    /// Parses `smtp[s]://[USER:PASSWORD@]HOST[:PORT][/HELLO_NAME][?tls=MODE]`. Errors do not quote
    /// the URL.
    pub(crate) fn parse(url: &str) -> Result<Self, String> {
        let url = Url::parse(url).map_err(|error| error.to_string())?;
        let host = url.host_str().ok_or("the URL has no host")?;
        let tls = url
            .query_pairs()
            .find(|(key, _)| key.eq_ignore_ascii_case("tls"));
        let (encryption, port) = match (
            url.scheme(),
            tls.map(|(_, mode)| mode.to_lowercase()).as_deref(),
        ) {
            ("smtps", _) => (Encryption::Implicit, SUBMISSIONS_PORT),
            ("smtp", Some("required")) => (Encryption::Required, SUBMISSION_PORT),
            ("smtp", Some("opportunistic")) => (Encryption::Opportunistic, SUBMISSION_PORT),
            ("smtp", Some("off")) => (Encryption::Off, SMTP_PORT),
            ("smtp", None) => (Encryption::Unspecified, SMTP_PORT),
            _ => return Err("unknown scheme or `tls` parameter".to_owned()),
        };

        let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
        Ok(Self {
            host: host.trim_matches(['[', ']']).to_owned(),
            host_and_port: format!("{host}:{}", url.port().unwrap_or(port)),
            encryption,
            hello_name: Some(url.path().trim_matches('/').to_owned())
                .filter(|name| !name.is_empty()),
            credentials: url
                .password()
                .map(|password| Credentials::new(decode(url.username()), decode(password))),
        })
    }
}

/// A mail with its server.
pub(crate) struct Mail {
    server: MailServer,
    hello_name: ClientId,
    content: lettre::Message,
}

impl Mail {
    /// Builds the mail, without connecting.
    pub(crate) fn prepare(
        config: &MailConfig,
        password: Option<String>,
        message: &Message,
    ) -> Result<Self, DeliveryError> {
        let mailbox = |key: &str, text: &String| {
            text.parse::<Mailbox>()
                .map_err(|error| wrong(key, format!("`{text}`: {error}")))
        };
        let from = mailbox("from", &config.from)?;
        let domain = match Host::parse(from.email.domain()) {
            Ok(Host::Domain(domain)) => domain,
            _ => "localhost".to_owned(),
        };

        // Gmail rejects mail without an id.
        let nanoseconds = SystemTime::UNIX_EPOCH
            .elapsed()
            .unwrap_or_default()
            .as_nanos();
        let id = format!(
            "<{nanoseconds:x}.{}.{}@{domain}>",
            message.node, message.cluster
        );

        let urgency = if message.urgency == NotificationUrgency::Alarm {
            "ALARM: "
        } else {
            ""
        };

        let mut mail = lettre::Message::builder()
            .from(from)
            .message_id(Some(id))
            .subject(format!(
                "[twinsite {}] {urgency}{}",
                message.cluster, message.title
            ))
            .header(ContentType::TEXT_PLAIN);
        for reader in &config.to {
            mail = mail.to(mailbox("to", reader)?);
        }

        let text = format!(
            "{}\n\n{}\n\nsent by {}\n",
            message.title, message.text, message.node
        );
        let content = mail
            .body(text)
            .map_err(|error| wrong("to", error.to_string()))?;
        let mut server = MailServer::parse(&config.server).map_err(|error| {
            wrong(
                "server",
                format!("{error}; write `smtps://HOST`, or `smtp://HOST:587?tls=required`"),
            )
        })?;

        match (&config.user, password) {
            (Some(user), Some(password)) => {
                server.credentials = Some(Credentials::new(user.clone(), password));
            }
            (None, None) => {}
            _ => {
                return Err(wrong(
                    "user",
                    "write both `user` and `password_file`, or neither".to_owned(),
                ));
            }
        }

        let hello_name = server
            .hello_name
            .take()
            .unwrap_or_else(|| format!("{}.{domain}", message.node));
        Ok(Self {
            server,
            hello_name: ClientId::Domain(hello_name),
            content,
        })
    }

    /// Sends the mail to its server.
    pub(crate) async fn send(self) -> Result<(), DeliveryError> {
        let addresses = twinsite_connector::resolve(&self.server.host_and_port, TIMEOUT).await;
        let addresses = addresses.map_err(|why| {
            DeliveryError::Later(format!("cannot resolve {}: {why}", self.server.host))
        })?;
        let is_local = addresses.iter().all(|address| address.ip().is_loopback());
        let sent = tokio::task::spawn_blocking(move || self.send_to(&addresses, is_local)).await;
        sent.unwrap_or_else(|error| Err(DeliveryError::Later(error.to_string())))
    }

    fn send_to(&self, addresses: &[SocketAddr], is_local: bool) -> Result<(), DeliveryError> {
        let MailServer {
            host,
            encryption,
            credentials,
            ..
        } = &self.server;

        let tls = || TlsParameters::new(host.clone()).map_err(classify);
        let implicit = (*encryption == Encryption::Implicit)
            .then(tls)
            .transpose()?;
        let mut connection = SmtpConnection::connect(
            addresses,
            Some(TIMEOUT),
            &self.hello_name,
            implicit.as_ref(),
            None,
        )
        .map_err(classify)?;

        // A mail names hosts and faults, and the login may carry a password.
        let needs_tls = !is_local && *encryption != Encryption::Off;
        let may_upgrade = needs_tls || *encryption == Encryption::Opportunistic;
        if *encryption == Encryption::Required || (may_upgrade && connection.can_starttls()) {
            connection
                .starttls(&tls()?, &self.hello_name)
                .map_err(classify)?;
        }

        if needs_tls && !connection.is_encrypted() {
            connection.abort();
            let problem = "the server offers no TLS; write `smtps://HOST`, or add `?tls=off` on a \
                           trusted network";
            return Err(wrong("server", problem.to_owned()));
        }

        if let Some(credentials) = credentials {
            connection
                .auth(DEFAULT_MECHANISMS, credentials)
                .map_err(classify)?;
        }
        connection
            .send(self.content.envelope(), &self.content.formatted())
            .map_err(classify)?;
        connection.abort();
        Ok(())
    }
}

fn wrong(key: &str, problem: String) -> DeliveryError {
    DeliveryError::Config(format!("notify.mail.{key}: {problem}"))
}

fn classify(error: SmtpError) -> DeliveryError {
    if error.is_permanent() {
        DeliveryError::Refused(error.to_string())
    } else {
        DeliveryError::Later(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;

    /// Returns the last command before `QUIT`, and the error, for a server that rejects all but the
    /// greeting.
    fn last_command(query: &str, extensions: &'static str, is_local: bool) -> (String, String) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();

        let server = std::thread::spawn(move || {
            let mut stream = listener.accept().unwrap().0;
            let mut last = String::new();
            stream.write_all(b"220 here\r\n").unwrap();
            for line in BufReader::new(stream.try_clone().unwrap())
                .lines()
                .map(Result::unwrap)
            {
                last = match line.split(' ').next().unwrap() {
                    "QUIT" => break,
                    command => command.to_owned(),
                };

                let greeting = format!("250-here\r\n{extensions}250 AUTH PLAIN\r\n");
                stream
                    .write_all(if last == "EHLO" {
                        greeting.as_bytes()
                    } else {
                        b"554 no\r\n"
                    })
                    .unwrap();
            }
            last
        });

        let config = MailConfig {
            server: format!("smtp://{address}{query}"),
            from: "twinsite@example.org".to_owned(),
            to: vec!["ada@example.org".to_owned()],
            user: None,
            password_file: None,
        };
        let mail = Mail::prepare(&config, None, &Message::example()).unwrap();
        let error = mail.send_to(&[address], is_local).unwrap_err();
        (server.join().unwrap(), error.to_string())
    }

    #[test]
    fn a_mail_leaves_the_host_only_with_tls() {
        for query in ["", "?tsl=required", "?tls=opportunistic", "#tls=required"] {
            assert_eq!(
                last_command(query, "250-STARTTLS\r\n", false).0,
                "STARTTLS",
                "{query}"
            );
            let (command, error) = last_command(query, "", false);
            assert!(
                command == "EHLO" && error.contains("offers no TLS"),
                "{query}: {command}: {error}"
            );
        }

        assert_eq!(
            last_command("?TLS=required", "250-STARTTLS\r\n", true).0,
            "STARTTLS"
        );
        assert_eq!(last_command("", "250-STARTTLS\r\n", true).0, "MAIL");
        assert_eq!(last_command("?tls=off", "", false).0, "MAIL");
    }

    #[test]
    fn a_server_url_gives_address_greeting_and_credentials() {
        for (url, address, encryption) in [
            (
                "smtps://mail.example",
                "mail.example:465",
                Encryption::Implicit,
            ),
            (
                "smtp://mail.example?tls=required",
                "mail.example:587",
                Encryption::Required,
            ),
            ("smtp://[::1]/", "[::1]:25", Encryption::Unspecified),
            (
                "smtp://mail.example:26?a=b&tls=opportunistic",
                "mail.example:26",
                Encryption::Opportunistic,
            ),
        ] {
            let server = MailServer::parse(url).unwrap();
            assert_eq!(
                (&*server.host_and_port, server.encryption, server.hello_name),
                (address, encryption, None)
            );
        }

        let server = MailServer::parse("smtps://a%40b:c%20d@mail.example/gra-1.example").unwrap();
        assert_eq!(
            server.credentials,
            Some(Credentials::new("a@b".to_owned(), "c d".to_owned()))
        );
        assert_eq!(server.hello_name.unwrap(), "gra-1.example");

        for url in [
            "mail.example:25",
            "http://mail.example",
            "smtp://mail.example?tls=yes",
        ] {
            assert!(MailServer::parse(url).is_err(), "{url}");
        }
    }

    proptest::proptest! {
        #![proptest_config(twinsite_fuzz::config())]

        /// No URL causes a panic, or puts a second command into the greeting.
        #[test]
        fn fuzz_server_url(bytes in twinsite_fuzz::mutated(vec![b"smtp://a:b%20@[::1]:25/gra-1?tls=required".to_vec()])) {
            if let Ok(server) = MailServer::parse(&String::from_utf8_lossy(&bytes)) {
                proptest::prop_assert!(!server.hello_name.unwrap_or_default().contains(['\r', '\n']));
            }
        }
    }
}
