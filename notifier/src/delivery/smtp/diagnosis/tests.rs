//! Wrong set-ups, with the replies that providers document and that their users have reported.

use crate::delivery::{
    mailer::Mailer,
    smtp::{
        oauth::tests::{MICROSOFT, TokenEndpoint},
        tests::{Replies, TestServer, config_of},
    },
};

const OFFER: (&str, &str) = ("EHLO", "250-test\r\n250 AUTH PLAIN XOAUTH2");
const PASSWORD: &str = "--smtp-user=ann@example.com --smtp-password=s3cret";

/// What `notifier test` prints for a mail with these flags.
async fn diagnose(flags: &str) -> String {
    let config = config_of(&Vec::from_iter(flags.split_whitespace()));
    let mailer = Mailer::new(&config).unwrap();
    let outcome = mailer
        .test(&"a@example.com".parse().unwrap(), b"text")
        .await;
    let said = format!("{}\n{}", outcome.answer, outcome.diagnosis(&config.smtp));
    assert!(!said.contains("s3cret"), "{said}");
    said
}

#[track_caller]
fn assert_says(said: &str, step: &str, remedy: &str) {
    let (_, end) = said.split_once("  failed: ").unwrap();
    assert!(
        end.starts_with(step) && end.contains(remedy),
        "{step}, {remedy}:\n{said}"
    );
}

#[tokio::test]
async fn a_refusal_names_its_step_and_its_remedy() {
    #[rustfmt::skip]
    let cases: [(Replies, &str, &str, &str); 20] = [
        // Microsoft 365
        (&[OFFER, ("AUTH", "535 5.7.139 Authentication unsuccessful, basic authentication is disabled.")], PASSWORD, "login", "--smtp-token-url"),
        (&[OFFER, ("AUTH", "550 5.7.30 Basic authentication is not supported for Client Submission.")], PASSWORD, "login", "--smtp-token-url"),
        (&[OFFER, ("AUTH", "535 5.7.139 Authentication unsuccessful, SmtpClientAuthentication is disabled for the Tenant.")], PASSWORD, "login", "Authenticated SMTP"),
        (&[("MAIL", "451 5.7.3 STARTTLS is required to send mail")], "", "sender", "smtp+starttls://"),
        (&[("MAIL", "530 5.7.57 Client not authenticated to send mail.")], "", "sender", "set --smtp-user"),
        (&[("RCPT", "550 5.7.64 TenantAttribution; Relay Access Denied")], "", "recipient", "connector"),
        (&[(".", "554 5.2.252 SendAsDenied; ann@example.com not allowed to send as b@example.com")], "", "content", "--from"),
        // Google
        (&[("EHLO", "421 4.7.0 Try again later, closing connection. (EHLO)")], "", "greeting", "--smtp-hello"),
        (&[OFFER, ("AUTH", "534-5.7.9 Application-specific password required. Learn more at\r\n534 5.7.9 gsmtp")], PASSWORD, "login", "app password"),
        (&[("MAIL", "550 5.7.0 Mail relay denied [192.0.2.1]. Invalid credentials for relay")], "", "sender", "SMTP relay service"),
        // Amazon SES
        (&[OFFER, ("AUTH", "535 Authentication Credentials Invalid")], PASSWORD, "login", "separate password"),
        (&[(".", "554 Message rejected: Email address is not verified.")], "", "content", "sandbox"),
        (&[(".", "454 Throttling failure: Daily message quota exceeded")], "", "content", "sending limit"),
        // Postfix
        (&[("MAIL", "530 5.7.0 Must issue a STARTTLS command first")], "", "sender", "smtp+starttls://"),
        (&[("MAIL", "530 say STARTTLS first")], "", "sender", "smtp+starttls://"),
        (&[("MAIL", "530 5.7.0 Please authenticate first")], "", "sender", "set --smtp-user"),
        (&[("RCPT", "504 5.5.2 <4f2a>: Helo command rejected: need fully-qualified hostname")], "", "recipient", "--smtp-hello"),
        (&[("RCPT", "553 5.7.1 <b@example.com>: Sender address rejected: not owned by user ann")], "", "recipient", "login's own address"),
        (&[("RCPT", "554 5.7.1 <a@example.com>: Relay access denied")], "", "recipient", "log in with --smtp-user"),
        (&[("RCPT", "550 5.1.1 <a@example.com>: Recipient address rejected: User unknown")], "", "recipient", "--to"),
    ];
    for (replies, flags, step, remedy) in cases {
        let server = TestServer::start(replies).await;
        let said = diagnose(&format!("--smtp-url={} {flags}", server.url)).await;
        assert_says(&said, step, remedy);
        let (_, refusal) = replies.last().unwrap();
        assert!(said.starts_with(&refusal[..3]), "{said}");
    }
}

/// Each of these replies has words or a code that also fit another cause.
#[tokio::test]
async fn a_whole_reply_gets_the_remedy_of_its_cause() {
    let token = "--smtp-user=ann@example.com --smtp-token-command=uname";
    #[rustfmt::skip]
    let cases: [(Replies, &str, &str, &str); 20] = [
        // Google
        (&[("MAIL", "550-5.7.0 Mail relay denied [192.0.2.1]. Invalid credentials for relay for one\r\n\
                     550-5.7.0 of the domains in: example.com (as obtained from HELO and MAIL FROM).\r\n\
                     550-5.7.0 Email is being sent from a domain or IP address which isn't registered\r\n\
                     550 5.7.0 in your G Suite account. - gsmtp")], "", "sender", "SMTP relay service"),
        (&[OFFER, ("AUTH", "454 4.7.0 Too many login attempts, please try again later. - gsmtp")], PASSWORD, "login", "wait"),
        (&[OFFER, ("AUTH", "535-5.7.8 Username and Password not accepted. Learn more at\r\n\
                            535 5.7.8 https://support.google.com/mail/?p=BadCredentials - gsmtp")], PASSWORD, "login", "--smtp-password"),
        (&[("RCPT", "452 4.2.2 The email account that you tried to reach is over quota. - gsmtp")], "", "recipient", "recipient's mailbox is full"),
        (&[(".", "550 5.4.5 Daily user sending limit exceeded. - gsmtp")], "", "content", "sending limit"),
        // Microsoft 365
        (&[OFFER, ("AUTH", "235 2.7.0 Authentication successful"),
           (".", "430 4.2.0 STOREDRV; mailbox logon failure; STOREDRV.Submission.Exception:MapiExceptionLogonFailed")], token, "content", "FullAccess"),
        (&[OFFER, ("AUTH", "535 5.7.139 Authentication unsuccessful, the user credentials were incorrect.")], PASSWORD, "login", "--smtp-password"),
        (&[("RCPT", "550 5.7.68 TenantInboundAttribution; Direct Send not allowed for this organization from unauthorized sources")], "", "recipient", "connector"),
        (&[(".", "554 5.2.2 mailbox full; STOREDRV.Submission.Exception:QuotaExceededException.MapiExceptionShutoffQuotaExceeded")], "", "content", "--smtp-user is full"),
        (&[(".", "554 5.2.0 STOREDRV.Submission.Exception:SubmissionQuotaExceededException")], "", "content", "sending limit"),
        // Postfix and Dovecot
        (&[("RCPT", "550 5.1.1 <heloise@example.com>: Recipient address rejected: User unknown in local recipient table")], "", "recipient", "--to"),
        (&[("RCPT", "552 5.2.2 <a@example.com>: Recipient address rejected: Quota exceeded (mailbox for user is full)")], "", "recipient", "recipient's mailbox is full"),
        (&[("RCPT", "450 4.1.8 <b@example.invalid>: Sender address rejected: Domain not found")], "", "recipient", "--from"),
        (&[("RCPT", "550 5.1.0 <b@example.com>: Sender address rejected: User unknown in local recipient table")], "", "recipient", "--from"),
        (&[("RCPT", "554 5.7.1 <greylisted@example.com>: Relay access denied")], "", "recipient", "log in with --smtp-user"),
        (&[OFFER, ("AUTH", "235 2.7.0 Authentication successful"), ("RCPT", "554 5.7.1 <a@example.com>: Relay access denied")], PASSWORD, "recipient", "allow this login"),
        // Servers without enhanced status codes
        (&[("RCPT", "550 <heloise@example.com>: User unknown")], "", "recipient", "--to"),
        (&[("RCPT", "550 Unrouteable address")], "", "recipient", "--to"),
        // Exim
        (&[("RCPT", "550-Verification failed for <b@example.com>\r\n550-Unrouteable address\r\n550 Sender verify failed")], "", "recipient", "--from"),
        (&[("RCPT", "550-Verification failed for <b@example.com>\r\n550-Response: 550 5.1.1 No Such User Here\r\n550 Sender verify failed")], "", "recipient", "--from"),
    ];
    for (replies, flags, step, remedy) in cases {
        let server = TestServer::start(replies).await;
        let said = diagnose(&format!("--smtp-url={} {flags}", server.url)).await;
        assert_says(&said, step, remedy);
    }
}

#[tokio::test]
async fn a_reply_whose_cause_is_not_known_gets_no_remedy() {
    #[rustfmt::skip]
    let cases: [(Replies, &str); 9] = [
        (&[("EHLO", "421 4.4.5 Server busy, try again later. - gsmtp")], ""),
        (&[("MAIL", "452 4.3.1 Insufficient system storage")], ""),
        (&[("RCPT", "554 5.7.1 Service unavailable; Client host [192.0.2.1] blocked using bl.example.org")], ""),
        (&[("RCPT", "450 4.7.25 Client host rejected: cannot find your hostname, [192.0.2.1]")], ""),
        (&[(".", "552 5.3.4 Message size limit exceeded")], ""),
        (&[OFFER, ("AUTH", "535 5.7.139 Authentication unsuccessful, the request did not meet the criteria to be authenticated successfully.")], PASSWORD),
        // The settings have a login already.
        (&[OFFER, ("AUTH", "235 2.7.0 Authentication successful"), ("MAIL", "530 5.7.0 Authentication required")], PASSWORD),
        (&[("MAIL", "530 5.7.0 Access denied")], ""),
        (&[("MAIL", "530 5.7.0 Use STARTTLS or authenticate")], ""),
    ];
    for (replies, flags) in cases {
        let server = TestServer::start(replies).await;
        let said = diagnose(&format!("--smtp-url={} {flags}", server.url)).await;
        assert!(said.contains("failed: "), "{said}");
        assert!(!said.contains("remedy"), "{said}");
    }
}

#[tokio::test]
async fn a_login_that_the_server_does_not_offer_is_explained() {
    let token = "--smtp-user=ann --smtp-token-command=uname";
    #[rustfmt::skip]
    let cases: [(Replies, &str, &str, &str); 5] = [
        (&[("EHLO", "250-test\r\n250 AUTH XOAUTH2")], PASSWORD, "with XOAUTH2", "--smtp-token-url"),
        (&[("EHLO", "250-test\r\n250 AUTH GSSAPI NTLM")], PASSWORD, "with GSSAPI, NTLM", "use a relay"),
        (&[("EHLO", "250-test\r\n250-AUTH=CRAM-MD5\r\n250 AUTH CRAM-MD5")], PASSWORD, "with CRAM-MD5\n", "enable one"),
        (&[("EHLO", "250-test\r\n250 STARTTLS")], PASSWORD, "no login", "smtp+starttls://"),
        (&[("EHLO", "250-test\r\n250 AUTH PLAIN LOGIN")], token, "with PLAIN, LOGIN", "--smtp-password"),
    ];
    for (replies, flags, offer, remedy) in cases {
        let server = TestServer::start(replies).await;
        let said = diagnose(&format!("--smtp-url={} {flags}", server.url)).await;
        assert!(said.contains(offer), "{said}");
        assert!(
            said.contains("passed: credentials, name, connection, greeting\n"),
            "{said}"
        );
        assert_says(&said, "login", remedy);
    }
}

#[tokio::test]
async fn a_wrong_address_is_explained() {
    let plain = TestServer::start(&[]).await;
    // Like a port that waits for a TLS handshake, this one accepts connections and says nothing.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let silent = silent.local_addr().unwrap();
    // This port is taken, but nothing listens.
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let closed = closed.local_addr().unwrap();
    // A label of a name has at most 63 letters, so no DNS server is asked.
    let no_name = "a".repeat(64);
    for (url, step, remedy) in [
        (format!("smtp://{no_name}.invalid"), "name", "host name"),
        (format!("smtp://{closed}"), "connection", "firewall"),
        (
            format!("smtp+starttls://{silent} --smtp-timeout=1s"),
            "greeting",
            "smtps://",
        ),
        (
            plain.url.replace("smtp", "smtps"),
            "TLS",
            "smtp+starttls://",
        ),
        (
            plain.url.replace("smtp", "smtp+starttls"),
            "TLS",
            "no STARTTLS",
        ),
    ] {
        assert_says(&diagnose(&format!("--smtp-url={url}")).await, step, remedy);
    }
}

#[tokio::test]
async fn an_error_of_the_token_endpoint_is_explained() {
    let endpoint = TokenEndpoint::start().await;
    let server =
        TestServer::start(&[OFFER, ("AUTH", "535 5.7.3 Authentication unsuccessful")]).await;
    #[rustfmt::skip]
    let cases = [
        (MICROSOFT, "app", "s3cret-expired", "credentials", "the client secret has expired"),
        (MICROSOFT, "app", "s3cret-id", "credentials", "not its Secret ID"),
        (MICROSOFT, "object-id", "s3cret+value", "credentials", "Application (client) ID"),
        ("/TENANT/oauth2/v2.0/token", "app", "s3cret+value", "credentials", "Directory (tenant) ID"),
        (MICROSOFT, "app", "s3cret+value --smtp-token-scope=SMTP.Send", "credentials", "--smtp-token-scope"),
        ("/contoso/oauth2/v2.0/authorize", "app", "s3cret+value", "credentials", "check --smtp-token-url"),
        (MICROSOFT, "app", "s3cret+value", "login", "permissions for the mailbox"),
        ("/token", "app", "s3cret+value", "credentials", "needs --smtp-refresh-token"),
        ("/token", "app", "s3cret+value --smtp-refresh-token=s3cret-old", "credentials", "expired or was revoked"),
        ("/token", "app", "s3cret-other --smtp-refresh-token=s3cret/refresh", "credentials", "--smtp-client-secret"),
    ];
    for (path, id, secret, step, remedy) in cases {
        let flags = format!(
            "--smtp-url={} --smtp-user=ann --smtp-token-url={}{path} --smtp-client-id={id} --smtp-client-secret={secret}",
            server.url, endpoint.url
        );
        assert_says(&diagnose(&flags).await, step, remedy);
    }
}
