use super::*;
use crate::delivery::smtp::{reply::SmtpPhase::Connect, tests::TestServer};

impl Mailer {
    pub(crate) async fn attempt(&self, to: &Mailbox, bytes: &[u8]) -> SendResult {
        self.judge(to, self.offer(to, bytes).await)
    }
}

#[test]
fn refused_logins_are_tried_every_three_minutes() {
    let mut logins = LoginThrottle::default();
    let begin = Instant::now();
    let at = |second| begin + Duration::from_secs(second);
    let refused = Connect.reply(535, "5.7.8 authentication failed");
    let paused = Connect.reply(
        535,
        "5.7.8 authentication failed; after two refusals, a login is tried only every 3 minutes",
    );
    // Mails for several recipients begin together.
    for second in [0, 1] {
        assert_eq!(logins.begin(at(second)), Ok(()));
    }
    for second in [2, 3] {
        logins.end(Some(&refused), at(second));
    }
    assert_eq!(logins.begin(at(182)), Err(paused.clone()));
    assert_eq!(logins.begin(at(183)), Ok(()));
    assert_eq!(logins.begin(at(183)), Err(paused.clone()));
    // The server locks the notifier out.
    let locked = Connect.reply(454, "4.7.0 too many login attempts");
    logins.end(Some(&locked), at(184));
    assert_eq!(logins.begin(at(362)), Err(paused));
    assert_eq!(logins.begin(at(363)), Ok(()));
    logins.end(None, at(364));
    assert_eq!(logins.begin(at(365)), Ok(()));
}

#[tokio::test]
async fn mails_that_wait_share_a_connection_and_each_ends_with_quit() {
    let server = TestServer::start(&[("RCPT TO:<c@", "550 5.1.1 no such user")]).await;
    let mut config = crate::delivery::mail::tests::config();
    (config.smtp.smtp_url, config.smtp.smtp_connections) = (server.url.parse().unwrap(), 1);
    let mails = Mailer::new(&config).unwrap();
    let send = async |to: &str| {
        let _turn = mails.turn().await;
        mails.attempt(&to.parse().unwrap(), b"text").await
    };
    let (.., checked) = tokio::join!(send("a@example.com"), send("b@example.com"), mails.check());
    assert_eq!(checked, Ok(()));
    send("c@example.com").await;
    let expected = "EHLO MAIL RCPT DATA . MAIL RCPT DATA . QUIT EHLO MAIL RCPT QUIT";
    assert_eq!(server.commands(), expected);
}

#[tokio::test]
async fn a_mail_whose_content_is_refused_is_sent_again_without_the_text_of_agents() {
    use crate::delivery::mail::tests::{config, notice, with_malware};
    let cases: [(&'static [_], &[bool]); 3] = [
        (&[(".", "554 5.7.1 spam")], &[true, false, false]),
        (&[(".", "451 4.3.0 try again")], &[true]),
        (&[(".", "550 5.1.1 no such user")], &[true]),
    ];
    for (replies, expected) in cases {
        let server = TestServer::start(replies).await;
        let mut config = config();
        config.smtp.smtp_url = server.url.parse().unwrap();
        let mut state = with_malware();
        state.object_id = "a".to_owned();
        let (to, notice) = ("a@example.com".parse().unwrap(), notice(vec![state]));
        Mailer::new(&config).unwrap().send(&to, &notice).await;
        let quotes = Vec::from_iter(server.subjects().iter().map(|one| one.contains("Download")));
        assert_eq!(quotes, expected, "{replies:?}");
    }
}
