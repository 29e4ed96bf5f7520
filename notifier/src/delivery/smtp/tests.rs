use std::sync::Arc;

use parking_lot::Mutex;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
    sync::Semaphore,
};

use super::*;
use crate::{
    config::smtp::hello,
    delivery::mail::tests::{notice, state, writer},
};

/// The beginning of a command, and the reply to it.
pub(crate) type Replies = &'static [(&'static str, &'static str)];

/// A mail server on a free port. `replies` has the replies that differ from the default, by the beginning of the
/// command. The command `.` is the end of the content.
pub(crate) struct TestServer {
    pub(crate) url: String,
    got: Arc<Got>,
}

struct Got {
    /// The subject of each mail whose content has arrived.
    subjects: Mutex<Vec<String>>,
    /// The first word of each command.
    commands: Mutex<Vec<String>>,
    /// The server needs a permit for each reply to the content of a mail.
    permits: Semaphore,
}

const PERMITS: usize = 100;

impl TestServer {
    pub(crate) async fn start(replies: Replies) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("smtp://{}", listener.local_addr().unwrap());
        let got = Arc::new(Got {
            subjects: Mutex::default(),
            commands: Mutex::default(),
            permits: Semaphore::new(PERMITS),
        });
        let shared = Arc::clone(&got);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                // This fails when the client disconnects.
                drop(serve(stream, replies, &shared).await);
            }
        });
        Self { url, got }
    }

    /// From now on, does not reply to the content of a mail.
    pub(crate) fn stall(&self) {
        self.got.permits.forget_permits(PERMITS);
    }

    /// Replies to the contents that wait.
    pub(crate) fn release(&self) {
        self.got.permits.add_permits(PERMITS);
    }

    /// The subjects of all contents so far.
    pub(crate) fn subjects(&self) -> Vec<String> {
        self.got.subjects.lock().clone()
    }

    /// The first word of each command so far.
    pub(crate) fn commands(&self) -> String {
        self.got.commands.lock().join(" ")
    }

    /// Waits for the content of this number of mails.
    pub(crate) async fn has_mails(&self, number: usize) {
        let waiting = async {
            while self.subjects().len() < number {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let waited = timeout(Duration::from_secs(30), waiting).await;
        assert!(waited.is_ok(), "{:?}", self.subjects());
    }

    pub(super) fn client(&self, flags: &[&str]) -> SmtpClient {
        let flags = [&["--smtp-url", &self.url], flags].concat();
        SmtpClient::new(&config_of(&flags)).unwrap()
    }

    async fn send(&self, to: &str, flags: &[&str]) -> SendResult {
        let mut connection = match self.client(flags).connect().await {
            Ok(connection) => connection,
            Err(failure) => return failure.answer,
        };
        connection
            .send(&address(), &to.parse().unwrap(), &mail(to).bytes)
            .await
            .answer
    }
}

/// The settings of a notifier with one recipient, and these flags.
pub(super) fn config_of(flags: &[impl AsRef<str>]) -> Config {
    let flags = flags.iter().map(AsRef::as_ref);
    let args = ["notifier", "--to=a@example.com"].into_iter().chain(flags);
    common::process::config::try_parse(args.map(Into::into).collect()).unwrap()
}

async fn serve(stream: TcpStream, replies: &[(&str, &str)], got: &Got) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    stream.write_all(b"220 test\r\n").await?;
    let mut is_content = false;
    loop {
        let mut line = String::new();
        if stream.read_line(&mut line).await? == 0 {
            return Ok(());
        }
        let line = line.trim_end();
        if is_content && line != "." {
            if let Some(subject) = line.strip_prefix("Subject: ") {
                got.subjects.lock().push(subject.to_owned());
            }
            continue;
        }
        if is_content {
            drop(got.permits.acquire().await);
        }
        got.commands.lock().push(line.chars().take(4).collect());
        let scripted = replies.iter().find(|(start, _)| line.starts_with(start));
        let reply = match (scripted, line) {
            (Some((_, reply)), _) => reply,
            (None, "DATA") => "354 go on",
            (None, _) => "250 2.0.0 fine",
        };
        is_content = reply.starts_with("354");
        stream.write_all(format!("{reply}\r\n").as_bytes()).await?;
    }
}

fn address() -> Address {
    "a@example.com".parse().unwrap()
}

fn mail(to: &str) -> crate::delivery::mail::Mail {
    writer()
        .write(&notice(vec![state()]), &to.parse().unwrap())
        .unwrap()
}

#[tokio::test]
async fn only_a_refusal_of_the_recipient_or_the_content_is_final() {
    let cases: [(&'static [(&str, &str)], Delivery); 7] = [
        (&[], Delivery::Accepted),
        (&[("EHLO", "550 5.7.1 who are you?")], Delivery::Retry),
        (&[("MAIL", "550 no such sender")], Delivery::Retry),
        (
            &[("RCPT", "550 5.4.5 Daily quota exceeded")],
            Delivery::Retry,
        ),
        (&[("RCPT", "550 5.1.1 no such user")], Delivery::Refused),
        (
            &[("DATA", "554 5.7.1 relay access denied")],
            Delivery::Retry,
        ),
        (&[(".", "554 5.6.0 not readable")], Delivery::Refused),
    ];
    for (replies, verdict) in cases {
        let server = TestServer::start(replies).await;
        let answer = server.send("a@example.com", &[]).await;
        assert_eq!(answer.delivery, verdict, "{replies:?}: {answer}");
        let said = replies.first().map_or("250 2.0.0 fine", |(_, reply)| reply);
        assert_eq!(answer.detail, said);
    }
}

#[tokio::test]
async fn a_short_timeout_does_not_cut_the_wait_after_the_content() {
    let server = TestServer::start(&[]).await;
    let mail = mail("a@example.com");
    let mut connection = server.client(&[]).connect().await.unwrap();
    connection.envelope(&address(), &address()).await.unwrap();
    connection.deadline = Duration::ZERO;
    let answer = connection.content(&mail.bytes).await.answer;
    assert_eq!(answer.delivery, Delivery::Accepted, "{answer}");
}

#[tokio::test]
async fn the_greeting_has_the_name_of_the_setting() {
    for (name, greeting) in [
        ("mx.example.com", "EHLO mx.example.com"),
        ("::1", "EHLO [IPv6:::1]"),
    ] {
        let replies = vec![(greeting, "250 fine"), ("EHLO", "550 another name")];
        let server = TestServer::start(replies.leak()).await;
        let answer = server.send("a@example.com", &["--smtp-hello", name]).await;
        assert_eq!(answer.delivery, Delivery::Accepted, "{name}: {answer}");
    }
    assert!(hello("two words").is_err());
}

#[tokio::test]
async fn a_login_that_is_an_address_is_the_default_sender() {
    let server = TestServer::start(&[
        ("EHLO", "250-test\r\n250 AUTH PLAIN"),
        ("AUTH", "235 welcome"),
        ("MAIL FROM:<ann@example.com>", "250 fine"),
        ("MAIL", "550 another sender"),
    ])
    .await;
    for (flag, expected) in [
        ("--log=info", "250 2.0.0 fine"),
        ("--from=b@example.com", "550 another sender"),
    ] {
        let config = config_of(&[
            "--smtp-url",
            &server.url,
            "--smtp-user=ann@example.com",
            "--smtp-password=a",
            flag,
        ]);
        let mailer = crate::delivery::mailer::Mailer::new(&config).unwrap();
        let answer = mailer
            .attempt(&"a@example.com".parse().unwrap(), b"text")
            .await;
        assert_eq!(answer.detail, expected);
    }
}

#[tokio::test]
async fn an_address_that_is_not_ascii_needs_a_server_that_takes_it() {
    let server = TestServer::start(&[]).await;
    let (plain, other): (_, Address) = (address(), "zoë@example.com".parse().unwrap());
    for (from, to, delivery) in [
        (&plain, &other, Delivery::Refused),
        (&other, &plain, Delivery::Retry),
    ] {
        let mut connection = server.client(&[]).connect().await.unwrap();
        let answer = connection.send(from, to, b"").await.answer;
        assert_eq!(answer.delivery, delivery, "{answer}");
        assert!(answer.detail.contains("SMTPUTF8"), "{answer}");
    }
}

#[tokio::test]
async fn a_token_is_read_at_each_login() {
    let server = TestServer::start(&[
        ("EHLO", "250-test\r\n250 AUTH PLAIN XOAUTH2"),
        // The user `ann` with the token `new`, and with `gmail`.
        (
            "AUTH XOAUTH2 dXNlcj1hbm4BYXV0aD1CZWFyZXIgbmV3AQE=",
            "235 welcome",
        ),
        (
            "AUTH XOAUTH2 dXNlcj1hbm4BYXV0aD1CZWFyZXIgZ21haWwBAQ==",
            "334 eyJzdGF0dXMiOiI0MDEifQ==",
        ),
        ("AUTH XOAUTH2 ", "535 5.7.3 unsuccessful"),
        // A long token of the letter x.
        ("AUTH XOAUTH2", "334 "),
        ("dXNlcj1hbm4BYXV0aD1CZWFyZXIgeHh4", "235 welcome"),
        ("QUIT", "221 bye"),
        ("", "535 5.7.8 not accepted"),
    ])
    .await;
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().display();
    for provider in [format!("file={path}"), format!("command=cat {path}")] {
        let client = server.client(&["--smtp-user=ann", &format!("--smtp-token-{provider}")]);
        for (token, expected) in [
            ("", Some("it is empty")),
            ("old", Some("535 5.7.3")),
            ("gmail", Some(r#"535 5.7.8 not accepted {"status":"401"}"#)),
            (&"x".repeat(1_500), None),
            ("new\r\n", None),
        ] {
            std::fs::write(file.path(), token).unwrap();
            match (client.connect().await, expected) {
                (Ok(_), None) => {}
                (Err(why), Some(expected)) => {
                    assert!(why.answer.detail.contains(expected), "{why:?}");
                }
                (other, _) => panic!("{provider} {token}: {:?}", other.err()),
            }
        }
    }
    assert!(server.commands().starts_with("EHLO AUTH QUIT"));
}

#[test]
fn a_login_has_a_user_and_one_secret() {
    let (user, token) = ("--smtp-user=ann", "--smtp-token-file=token");
    for (flags, is_right) in [
        (&[user, token][..], true),
        (&[user], false),
        (&[token], false),
        (&[user, token, "--smtp-password=a"], false),
        (&[user, token, "--smtp-token-command=a"], false),
        (&[user, token, "--smtp-url=smtp://mail.example.com"], false),
    ] {
        let args = ["notifier", "--to=a@example.com"].iter().chain(flags);
        let parsed = common::process::config::try_parse::<Config>(args.map(Into::into).collect());
        assert_eq!(parsed.is_ok(), is_right, "{flags:?}");
    }
}
